"""The message that carries table options, and the places that must declare each option."""

import inspect

import pytest
from flotta import AsyncClient, TableInfo
from flotta.command_line.commands import tables as commands
from flotta_admin.models import tables as models
from flotta_cluster import previous_release
from flotta_cluster.errors import InvalidArgument, PreconditionFailed
from flotta_cluster.features import FLOOR
from flotta_cluster.tables.table_options import OPTIONS, decode_options, encode_options
from flotta_coordinator.api.tables_service import OPTION_FEATURES
from flotta_coordinator.core import state
from flotta_coordinator.core.commands.copy_commands import RestoredTable
from flotta_coordinator.core.commands.mirror_commands import CommitMirror
from flotta_coordinator.core.commands.table_commands import CreateTable, SetTableOptions
from flotta_proto.flotta import tables_pb2 as pb
from flotta_proto.kvdb.coordinator_pb2 import TableOptions


@pytest.mark.parametrize("name", OPTIONS)
def test_option_is_declared_everywhere(name):
    option = OPTIONS[name]
    places = [state.TableOptions, SetTableOptions, RestoredTable, models.Table, models.TableOptionsRequest]
    places += [TableInfo, AsyncClient.set_table_options, commands.set_]
    if option.at_creation:
        places += [CreateTable, models.CreateTableRequest, AsyncClient.create_table, commands.create]
    if option.moves:
        places.append(CommitMirror)
    spellings = {name, name.removesuffix("_ms")}  # a flag takes a duration with its unit
    assert [place for place in places if spellings.isdisjoint(inspect.signature(place).parameters)] == []
    assert type(getattr(TableOptions(), name)) is option.kind
    assert option.level <= FLOOR or name in OPTION_FEATURES, "coordinators must refuse it until its level is in use"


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


CHANGE = {"name": "t", "moved_to": "x"}


@pytest.mark.parametrize(
    ("sent", "values"),
    [
        (pb.SetTableOptionsRequest(**CHANGE, read_only=False), {"read_only": False}),
        (pb.SetGrowRequest(options=CHANGE | {"value_bytes_max": 9}), {"value_bytes_max": 9, "grow": False}),
        (pb.SetLeaderZoneRequest(options=CHANGE), {"leader_zone": ""}),
        (pb.SetLeaderZoneRequest(options=CHANGE, grow=True, leader_zone="a"), {"grow": True, "leader_zone": "a"}),
    ],
)
def test_superseded_methods_carry_a_change(sent, values):
    received = previous_release.alter_request(sent)
    assert (received.name, received.moved_to, decode_options(received.options)) == ("t", "x", values)


@pytest.mark.parametrize(
    ("method", "sent", "tags", "values"),
    [
        ("Create", pb.CreateTableRequest(name="t"), False, {}),
        ("CreateWithTags", pb.CreateTableRequest(name="t"), True, {}),
        ("CreateGrowing", pb.CreateGrowingRequest(table={"name": "t"}, tags=True), True, {"grow": True}),
        ("CreateInZone", pb.CreateInZoneRequest(table={"name": "t"}, leader_zone="a"), False, {"leader_zone": "a"}),
    ],
)
def test_superseded_methods_carry_a_creation(method, sent, tags, values):
    received = previous_release.create_request(method, sent)
    assert (received.table.name, received.tags, decode_options(received.options)) == ("t", tags, values)
