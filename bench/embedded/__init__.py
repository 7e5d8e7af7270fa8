"""The embedded database, compared with PySyncObj, etcd and SQLite."""
