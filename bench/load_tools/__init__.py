"""KvDB's load tests with k6, ghz and vegeta."""
