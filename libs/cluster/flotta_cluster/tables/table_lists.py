"""Whether permissions have shortened a gateway's list of tables. Pure."""

from __future__ import annotations

from flotta_proto.flotta.tables_pb2 import ListTablesResponse

from flotta_cluster.hashing import DEFAULT_TABLE


def has_hidden_tables(listed: ListTablesResponse) -> bool:
    """If the response does not say, the default table shows it: every cluster with shards has one."""
    if listed.HasField("tables_hidden"):
        return listed.tables_hidden
    return all(table.name != DEFAULT_TABLE for table in listed.tables)
