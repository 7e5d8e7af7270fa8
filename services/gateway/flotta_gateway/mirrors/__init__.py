"""Mirrors: this cluster follows tables of another one, their sources.

- `steps.py` folds rows and changes of a source's shard into steps of the mirror's shard. It does no I/O.
- `shard_copier.py` copies and follows one shard.
- `mirrors.py` decides which tables this gateway mirrors.
- `source_client.py` asks the gateways of the source, where `source/service.py` answers.
"""
