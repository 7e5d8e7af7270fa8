"""The message that carries table options, and the places that must declare each option."""

import inspect
from itertools import product

import pytest
from flotta import AsyncClient, TableInfo
from flotta.command_line.commands import tables as commands
from flotta_admin.models import tables as models
from flotta_cluster import deprecated
from flotta_cluster.errors import InvalidArgument, PreconditionFailed
from flotta_cluster.tables.table_options import OPTIONS, decode_options, encode_options, without_defaults
from flotta_consensus.levels import LEVEL
from flotta_coordinator.core import state
from flotta_coordinator.core.commands.copy_commands import RestoredTable
from flotta_coordinator.core.commands.mirror_commands import CommitMirror
from flotta_coordinator.core.commands.table_commands import CreateTable, SetTableOptions
from flotta_proto.flotta import tables_pb2 as pb
from flotta_proto.flotta.operator_pb2 import RestoreTablesRequest
from flotta_proto.kvdb.coordinator_pb2 import TableOptions

EXAMPLES = {"grow": True, "leader_zone": "a", "read_only": True, "value_bytes_max": 9}


def combinations(*names):
    """Each option omitted, cleared and set."""
    for values in product(*((None, OPTIONS[name].kind(), EXAMPLES[name]) for name in names)):
        yield {name: value for name, value in zip(names, values, strict=True) if value is not None}


@pytest.mark.parametrize("name", OPTIONS)
def test_option_is_declared_everywhere(name):
    option = OPTIONS[name]
    places = [state.TableOptions, SetTableOptions, RestoredTable, models.Table, models.TableOptionsRequest]
    places += [TableInfo, AsyncClient.set_table_options, commands.set_]
    if option.at_creation:
        places += [CreateTable, models.CreateTableRequest, AsyncClient.create_table, commands.create]
    if option.moves:
        places.append(CommitMirror)
    assert [place for place in places if name not in inspect.signature(place).parameters] == []
    assert type(getattr(TableOptions(), name)) is option.kind
    assert option.level <= LEVEL and (name in EXAMPLES or option.level > deprecated.LAST_LEVEL)


def test_level_is_that_of_the_newest_option():
    assert encode_options({"read_only": True}).level == 4
    assert encode_options({"read_only": True, "grow": False}).level == 17


@pytest.mark.parametrize(
    ("fields", "error", "text"),
    [
        ({"level": 999, "names": ["grow", "colour"]}, PreconditionFailed, ": colour needs release level 999"),
        ({"names": ["closed"]}, InvalidArgument, "options.names has 'closed'"),
        ({"names": [""]}, InvalidArgument, "options.names has ''"),
        ({"values": {"grow": True}}, InvalidArgument, "does not list"),
        ({"values": TableOptions.FromString(b"\xf8\x07\x01")}, InvalidArgument, "does not list"),
    ],
)
def test_no_option_is_ignored(fields, error, text):
    with pytest.raises(error, match=text):
        decode_options(pb.OptionSet(**fields))


def test_older_methods_carry_every_change():
    for values in combinations(*EXAMPLES):
        _, sent = deprecated.alter_call(pb.AlterTableRequest(name="t", moved_to="x", options=encode_options(values)))
        received = deprecated.alter_request(sent)
        assert (received.name, received.moved_to, decode_options(received.options)) == ("t", "x", values)


def test_older_methods_carry_every_creation():
    for values, tags in product(combinations("grow", "leader_zone"), (False, True)):
        request = pb.CreateWithOptionsRequest(table={"name": "t"}, tags=tags, options=encode_options(values))
        received = deprecated.create_request(*deprecated.create_call(request))
        assert (received.table.name, received.tags) == ("t", tags)
        assert decode_options(received.options) == without_defaults(values)


def test_older_fields_carry_a_restore():
    table = RestoreTablesRequest.Table()
    deprecated.write_options(table, encode_options(EXAMPLES))
    table.ClearField("options")
    assert deprecated.read_options(table) == EXAMPLES
