"""The storage engine: named spaces in one RocksDB."""
