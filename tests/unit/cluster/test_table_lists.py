"""A list of tables that permissions have shortened is recognised."""

from flotta_cluster.tables.table_lists import has_hidden_tables
from flotta_proto.flotta.tables_pb2 import ListTablesResponse, Table


def test_gateway_reports_hidden_tables():
    assert has_hidden_tables(ListTablesResponse(tables=[Table(name="default")], tables_hidden=True))
    assert not has_hidden_tables(ListTablesResponse(tables_hidden=False))


def test_list_without_the_flag_is_shortened_if_it_lacks_the_default_table():
    assert has_hidden_tables(ListTablesResponse(tables=[Table(name="orders")]))
    assert not has_hidden_tables(ListTablesResponse(tables=[Table(name="default")]))
