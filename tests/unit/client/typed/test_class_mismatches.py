"""Which differences between a class and an index matter, and to which queries."""

import json
import pickle
from dataclasses import dataclass
from datetime import datetime
from types import SimpleNamespace
from typing import Annotated

import pytest
from flotta import AnyOf, IndexField, InvalidArgumentError
from flotta._core.indexes.class_fields import review_class
from flotta._core.indexes.index_fields import WantedIndex
from flotta._core.indexes.index_queries import query_of
from flotta._core.indexes.missing_fields import rows_under_default
from flotta._core.indexes.written_fields import find_mismatches
from flotta._core.rewrite_plan import Converter
from flotta._core.values import Values
from flotta_proto.kvdb.coordinator_pb2 import IndexDefinition
from pydantic import (
    AfterValidator,
    AliasChoices,
    AliasPath,
    BaseModel,
    Field,
    PlainSerializer,
    RootModel,
    create_model,
    model_serializer,
)
from typing_extensions import TypedDict


def model(**fields):
    return create_model("Model", **{name: (str, field) for name, field in fields.items()})


@dataclass
class Contact:
    address: Annotated[str, Field(alias="email")]


@dataclass
class Team:
    members: Annotated[list[Contact], Field(alias="people")]
    owner: Annotated[Contact | None, Field(alias="boss")] = None


class Open(BaseModel, extra="allow"):
    address: str = Field(alias="email")


class Serialized(BaseModel):
    address: str = Field(alias="email")

    @model_serializer
    def stored(self):
        return {"email": self.address}


def is_refused(values, field, **options):
    index = WantedIndex("i", [field], False, None, None).definition()
    index.strict = False
    index.MergeFrom(IndexDefinition(**options))
    return any(find_mismatches(values.json, values.name, [index]))


def outcome(values, field):
    """An index that skips invalid rows objects only to a rename."""
    if is_refused(values, field, skips_invalid=True):
        return "renamed"
    return "lacks" if is_refused(values, field, strict=True) else ""


@pytest.mark.parametrize(
    ("kind", "path", "by_name", "by_alias"),
    [
        (Contact, "email", "renamed", ""),
        (Contact, "address", "", "renamed"),
        (Contact, "other", "lacks", "lacks"),
        (Team, "boss.email", "renamed", ""),
        (Team, "owner.email", "renamed", "renamed"),
        (dict[str, Contact], "home.email", "renamed", ""),
        (model(address=Field(validation_alias=AliasChoices("address", "email"))), "email", "renamed", "renamed"),
        (model(address=Field(validation_alias=AliasPath("home", "email"))), "home.email", "renamed", "renamed"),
        (model(address=Field(serialization_alias="email", validation_alias="email")), "email", "renamed", ""),
        (model(address=Field(validation_alias="email"), email=Field()), "email", "", ""),
        (model(email=Field("", exclude=True)), "email", "lacks", "lacks"),
        (Open, "email", "renamed", ""),
        (Open, "other", "", ""),
        (Serialized, "email", "", ""),
        (Contact | model(email=Field()), "email", "", ""),
        (Team | model(email=Field()), "email", "", ""),
    ],
)
def test_class_must_store_each_indexed_field(kind, path, by_name, by_alias):
    field = IndexField(path, str)
    assert outcome(Values(kind), field) == by_name
    assert outcome(Values(kind, by_alias=True), field) == by_alias


def test_attribute_with_the_stored_name_of_another_is_refused():
    kind = model(login=Field(alias="email"), email=Field("", alias="contact"))
    with pytest.raises(InvalidArgumentError, match="which field 'email' would read too"):
        Values(kind, by_alias=True)


def test_another_stored_type_is_refused_unless_the_cluster_does_that():
    assert is_refused(Values(Contact), IndexField("address", int))
    assert is_refused(Values(Contact), IndexField("address", str, is_list=True))
    assert not is_refused(Values(Contact), IndexField("address", "date"))
    assert not is_refused(Values(Contact), IndexField("address", int), strict=True)


def test_alias_that_the_class_does_not_read_is_refused():
    class ByName(BaseModel, validate_by_name=True, validate_by_alias=False):
        address: str = Field("", alias="email")

    write_only = model(address=Field("", serialization_alias="email"))
    assert outcome(Values(write_only), IndexField("email", str)) == "renamed"
    for kind in (write_only, list[write_only], ByName):
        with pytest.raises(InvalidArgumentError, match="'address' under 'email', which its class does not read"):
            Values(kind, by_alias=True)


@pytest.mark.parametrize("kind", [Team, create_model("Model", members=(list[Contact], Field(alias="people")))])
def test_unknown_fields_survive_in_a_row_that_was_stored_by_name(kind):
    _, data = Values(kind, by_alias=True).update(b"k", b'{"members":[{"address":"a","age":1}]}', lambda old: old)
    assert data.replace(b',"boss":null', b"") == b'{"people":[{"email":"a","age":1}]}'


def test_unknown_fields_follow_an_object_that_is_stored_by_alias():
    values = pickle.loads(pickle.dumps(Values(Team, by_alias=True)))
    _, data = values.update(b"k", b'{"people":[{"email":"a","age":1}],"size":2}', lambda old: Team([], old.members[0]))
    assert data == b'{"people":[],"boss":{"email":"a","age":1},"size":2}'


@dataclass
class Club:
    members: Annotated[list[Contact], Field(validation_alias=AliasChoices("people", "members"))]


class Crew(TypedDict):
    members: Annotated[list[Contact], Field(alias="people")]


def updated(kind, row, function=lambda old: old):
    _, data = Values(kind, by_alias=True).update(b"k", json.dumps(row).encode(), function)
    return json.loads(data)


@pytest.mark.parametrize(
    ("kind", "read", "written"),
    [(Club, "people", "members"), (Crew, "members", "people"), (RootModel[Team], "members", "people")],
)
def test_unknown_fields_move_to_the_name_that_is_written(kind, read, written):
    contacts = [{"email": "a", "age": 1}]
    assert updated(kind, {read: contacts})[written] == contacts


def test_stored_field_that_is_not_read_survives_under_a_known_name():
    class ByName(BaseModel, validate_by_name=True, validate_by_alias=False):
        address: str = Field(validation_alias="email")

    row = {"email": "a", "address": "Main Street", "root": 1}
    for kind in (Contact, model(address=Field(alias="email")), RootModel[Contact], ByName):
        assert updated(kind, row) == row


def by_address(contacts) -> list[Contact]:
    return sorted(contacts, key=lambda contact: contact.address)


@pytest.mark.parametrize("name", ["email", "address"])
@pytest.mark.parametrize(("sorter", "function"), [(AfterValidator, list), (PlainSerializer, by_address)])
def test_sorted_items_with_aliases_keep_their_own_unknown_fields(name, sorter, function):
    kind = Annotated[list[Contact], sorter(by_address)]
    result = updated(kind, [{name: "b", "age": 2}, {name: "a", "age": 1}], function)
    assert [(item["email"], item["age"]) for item in result] == [("a", 1), ("b", 2)]


def test_unknown_fields_survive_under_a_key_that_decoding_normalises():
    contacts = [{"email": "a", "age": 1}, {"email": "b", "age": 2}]
    row = {"2020-01-01T00:00:00+00:00": contacts[0], "2021-01-01T00:00:00Z": contacts[1]}
    assert list(updated(dict[datetime, Contact], row).values()) == contacts


def test_two_fields_with_one_stored_name_are_refused():
    with pytest.raises(InvalidArgumentError, match="both 'address' and 'email' under 'email'"):
        Values(model(address=Field(alias="email"), email=Field()), by_alias=True)


def test_rewrite_refuses_to_change_a_long_number_that_an_unknown_field_repeats():
    converter = Converter(lambda old: type(old)(net=old.net * 2), Values(create_model("Bill", net=float)))
    row = SimpleNamespace(key=b"k", value=b'{"net":12345678901234567.89,"gross":12345678901234567.89}')
    with pytest.raises(InvalidArgumentError, match="a float would round"):
        converter.edit_of(row)


@pytest.mark.parametrize(
    ("values", "bounds", "checked"),
    [
        (["red", "paid"], {}, None),
        (["red", AnyOf(["paid", None])], {}, None),
        (["red"], {"end": "free"}, None),
        (["red"], {"start": "g", "end": "trial"}, None),
        (["red"], {"prefix": "p"}, None),
        (["red", "FREE"], {}, ["red", "trial"]),
        (["red", "trial"], {}, ["red", "trial"]),
        (["red"], {"start": "trial"}, ["red", "trial"]),
        (["red"], {"prefix": "fr"}, ["red", "trial"]),
        (["red"], {}, ["red", "trial"]),
        ([AnyOf(["red", "blue"]), AnyOf(["free", "paid"])], {}, [AnyOf(["red", "blue"]), "trial"]),
        ([], {"start": "red"}, []),
    ],
)
def test_only_a_query_that_includes_a_default_checks_rows(values, bounds, checked):
    fields = [IndexField("team", str), IndexField("plan", str, "trial", ignore_case=True)]
    index = WantedIndex("i", fields, False, False, None).definition()
    codec = Values(model(team=Field(), plan=Field("free"))).json
    (conflict,) = review_class(codec, "Model", index).conflicts
    expected = None if checked is None else query_of("t", "i", checked)
    assert rows_under_default(index, query_of("t", "i", values, **bounds), conflict) == expected
