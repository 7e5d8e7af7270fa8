"""An update, or a put after a get, keeps unknown fields with their objects, and the text of unchanged fields."""

import copy
import json
from dataclasses import asdict, dataclass, field, make_dataclass, replace
from datetime import datetime
from typing import Annotated, Generic, Literal, NamedTuple, TypeVar

import pydantic
import pytest
from flotta import InvalidArgumentError
from flotta._core.values import Values
from hypothesis import given, settings
from hypothesis import strategies as st
from typing_extensions import TypedDict


@dataclass(unsafe_hash=True, order=True)
class Line:
    sku: str
    count: int = 1


@dataclass
class Voucher:
    code: str


@dataclass
class Cart:
    lines: list[Line] = field(default_factory=list)
    saved: dict[int, Line] = field(default_factory=dict)
    gift: Line | Voucher | None = None


def updated(kind, stored, function):
    return json.loads(Values(kind).update(b"k", json.dumps(stored).encode(), function)[1])


def put_after_get(kind, stored, function):
    values = Values(kind)
    data = json.dumps(stored).encode()
    return json.loads(values.encode_over(b"k", function(values.decode(b"k", data)), data))


def rewritten(kind, stored, function):
    return json.loads(Values(kind).update(b"k", json.dumps(stored).encode(), function, normalises=True)[1])


both_writes = pytest.mark.parametrize("write", [updated, put_after_get])


def noted(sku, count=1):
    return {"sku": sku, "count": count, "note": f"for {sku}"}


def increment_in_place(cart):
    for line in cart.lines:
        line.count += 1
    return cart


EDITS = [
    increment_in_place,
    copy.deepcopy,
    lambda cart: replace(cart, lines=cart.lines[::-1]),
    lambda cart: replace(cart, lines=cart.lines[1:]),
    lambda cart: replace(cart, lines=[type(cart.gift)("new", 1), *cart.lines]),
    lambda cart: replace(cart, lines=[replace(line, count=line.count + 1) for line in cart.lines]),
    lambda cart: replace(cart, gift=replace(cart.gift, count=7), saved={}),
]
NewLine = make_dataclass("NewLine", [("note", str, "")], bases=(Line,))
NewCart = make_dataclass(
    "NewCart", [("lines", list[NewLine]), ("saved", dict[int, NewLine]), ("gift", NewLine), ("owner", str)]
)


@both_writes
@settings(max_examples=150)
@given(st.dictionaries(st.sampled_from("abcde"), st.integers(1, 3)), st.lists(st.sampled_from(EDITS), max_size=4))
def test_old_code_writes_what_new_code_would(write, counts, edits):
    def edit(cart):
        for step in edits:
            cart = step(cart)
        return cart

    row = {
        "lines": [noted(*pair) for pair in counts.items()],
        "saved": {1: noted("s")},
        "gift": noted("g"),
        "owner": "ann",
    }
    read = pydantic.TypeAdapter(NewCart).validate_python
    try:
        result = write(Cart, row, edit)
    except InvalidArgumentError:
        assert len(edits) > 1, "only a combination of edits can be ambiguous"
    else:
        assert asdict(read(result)) == asdict(edit(read(row)))


def test_fields_follow_a_moved_object():
    row = {"lines": [noted("a")], "saved": {1: {"sku": "b"}}, "gift": noted("c")}
    result = updated(Cart, row, lambda cart: Cart([cart.gift], {2: cart.lines[0]}, cart.saved[1]))
    assert result == {"lines": [noted("c")], "saved": {"2": noted("a")}, "gift": {"sku": "b", "count": 1}}


@both_writes
def test_fields_follow_an_object_that_moves_and_changes(write):
    def save(cart):
        return replace(cart, lines=cart.lines[1:], saved={1: replace(cart.lines[0], count=5)})

    result = write(Cart, {"lines": [noted("a"), noted("b")]}, save)
    assert result == {"lines": [noted("b")], "saved": {"1": noted("a", 5)}, "gift": None}


@pytest.mark.parametrize(
    "function",
    [
        lambda cart: replace(cart, saved={1: cart.gift}, gift=cart.saved[1]),
        lambda cart: replace(cart, gift=cart.saved[1]),
    ],
)
def test_put_rejects_an_object_in_the_place_of_another(function):
    row = {"lines": [], "saved": {1: noted("a")}, "gift": noted("b")}
    assert updated(Cart, row, function)["gift"] == noted("a")
    with pytest.raises(InvalidArgumentError, match=r"unclear which item.*t\.update"):
        put_after_get(Cart, row, function)


def test_put_rejects_removing_one_of_two_items_that_look_equal():
    row = [noted("a"), noted("a") | {"note": "another"}]
    assert updated(list[Line], row, lambda lines: lines[1:]) == row[1:]
    with pytest.raises(InvalidArgumentError, match="unclear which item"):
        put_after_get(list[Line], row, lambda lines: lines[1:])


@both_writes
def test_removed_object_leaves_no_fields(write):
    row = {"lines": [noted("a")], "saved": {1: noted("b")}, "gift": noted("c")}
    result = write(Cart, row, lambda _: Cart([Line("z", 9)], {}, Voucher("v")))
    assert result == {"lines": [{"sku": "z", "count": 9}], "saved": {}, "gift": {"code": "v"}}
    assert updated(dict, {"a": 1, "b": {"c": 2}}, lambda _: {"b": {}}) == {"b": {}}


def test_changed_id_must_be_changed_in_place():
    def rename(lines):
        lines[0].sku = "z"
        return lines

    row = [noted("a"), noted("b")]
    assert updated(list[Line], row, rename) == [noted("a") | {"sku": "z"}, noted("b")]
    with pytest.raises(InvalidArgumentError, match="change items in place"):
        updated(list[Line], row, lambda lines: rename(copy.deepcopy(lines)))
    assert updated(list[Line], [{"sku": "a"}], lambda _: [Line("z")]) == [{"sku": "z", "count": 1}]


def test_swapped_leading_fields_are_rejected():
    with pytest.raises(InvalidArgumentError, match="unclear which item"):
        updated(list[Line], [noted("a", 1), noted("b", 2)], lambda _: [Line("b", 1), Line("a", 2)])


@pytest.mark.parametrize("write", [updated, put_after_get, rewritten])
def test_set_items_that_differ_only_in_unknown_fields_are_kept(write):
    row = [noted("a"), noted("a") | {"note": "another"}]
    assert write(set[Line], row, set) == row
    with pytest.raises(InvalidArgumentError, match="the write would lose them"):
        write(set[Line], row, lambda lines: lines | {Line("b")})


@both_writes
@pytest.mark.parametrize(
    ("kind", "function"),
    [
        (set[Line], set),
        (tuple[Line, ...], lambda lines: lines[::-1]),
        (Annotated[list[Line], pydantic.AfterValidator(lambda lines: sorted(lines))], list),
        (Annotated[list[Line], pydantic.PlainSerializer(lambda lines: sorted(lines))], sorted),
        (pydantic.RootModel[list[Line]], lambda lines: type(lines)(lines.root[::-1])),
        (list[TypedDict("Item", {"sku": str, "count": int})], lambda lines: [{**line} for line in lines[::-1]]),
    ],
)
def test_reordered_items_keep_their_fields(write, kind, function):
    result = write(kind, list(map(noted, "dbeac")), function)
    assert sorted(result, key=lambda line: line["sku"]) == list(map(noted, "abcde"))


def test_earlier_names_do_not_undo_the_update():
    class User(pydantic.BaseModel):
        name: str = pydantic.Field(alias="userName")
        age: int

        @pydantic.model_validator(mode="before")
        @classmethod
        def migrate(cls, row):
            return row | {"age": row["years"]} if "years" in row else row

    result = updated(
        User, {"userName": "a", "years": 1, "plan": "paid"}, lambda user: user.model_copy(update={"age": 2})
    )
    assert result == {"name": "a", "age": 2, "plan": "paid"}


def test_computed_field_is_not_kept_with_a_stale_value():
    class Bill(pydantic.BaseModel):
        count: int

        @pydantic.computed_field(alias="sum")
        def total(self) -> int:
            return self.count * 10

    row = {"count": 1, "total": 10, "sum": 10, "x": 0}
    assert updated(Bill, row, lambda _: Bill(count=2)) == {"count": 2, "x": 0}


def test_only_a_rewrite_drops_dict_entries_that_a_validator_removes():
    stock = Annotated[dict[str, int], pydantic.AfterValidator(lambda row: {sku: n for sku, n in row.items() if n})]

    class Shelf(TypedDict):
        counts: stock

    assert updated(Shelf, {"counts": {"a": 0}, "x": 0}, copy.copy) == {"counts": {"a": 0}, "x": 0}
    assert rewritten(Shelf, {"counts": {"a": 0}, "x": 0}, copy.copy) == {"counts": {}, "x": 0}
    assert rewritten(pydantic.RootModel[stock], {"a": 0, "b": 1}, copy.copy) == {"b": 1}


def test_object_stored_under_an_alias_keeps_its_fields():
    class Parcel(pydantic.BaseModel):
        top_line: Line = pydantic.Field(alias="topLine")

    assert updated(Parcel, {"topLine": noted("a")}, copy.copy) == {"top_line": noted("a")}


def test_generic_model_keeps_its_fields_without_type_arguments():
    T = TypeVar("T")

    class Reply(pydantic.BaseModel, Generic[T]):
        body: T

    assert updated(Reply[int], {"body": 1, "x": 0}, lambda _: Reply(body=2)) == {"body": 2, "x": 0}


def test_named_tuple_passes_fields_on_by_position():
    class Offer(NamedTuple):
        line: Line

    assert updated(Offer, [noted("a")], lambda _: Offer(Line("b"))) == [noted("a") | {"sku": "b"}]


def test_unknown_numbers_keep_every_digit():
    row = '{"sku":"ä","count":1,"x":[0.10000000000000000001,1e999,-Infinity,1.5,{"y":123456789012345678901}]}'.encode()
    assert Values(Line).update(b"k", row, replace)[1] == row


class Profile(pydantic.BaseModel):
    name: str
    roles: list[pydantic.OnErrorOmit[Literal["reader", "editor"]]]
    seen: datetime
    visits: list[datetime]
    lines: list[pydantic.OnErrorOmit[Line]]
    tags: set[str]
    plan: str = "free"


NANOS = "2026-01-01T00:00:00.123456789Z"
MICROS = "2026-01-01T00:00:00.123456Z"
PROFILE = {
    "name": "Ann",
    "roles": ["auditor", "reader"],
    "seen": NANOS,
    "visits": [NANOS, "2026-01-02T00:00:00+00:00"],
    "lines": [None, noted("a")],
    "tags": ["a", "a"],
}


def changed(**fields):
    return lambda row: row.model_copy(update=fields, deep=True)


class Contact(pydantic.BaseModel, validate_by_name=True):
    address: str = pydantic.Field(alias="email")
    backup: "Contact | None" = None

    @pydantic.computed_field
    @property
    def domain(self) -> str:
        return self.address.partition("@")[2]


@both_writes
@pytest.mark.parametrize("name", ["adress", "email"])
def test_copy_with_an_undeclared_name_is_rejected(write, name):
    stored = {"address": "a@old", "backup": {"address": "b@old"}}
    slip = changed(**{name: "a@new"})
    with pytest.raises(InvalidArgumentError, match=f": {name} is not a field of Contact, so it would not be stored"):
        write(Contact, stored, slip)
    with pytest.raises(InvalidArgumentError, match=f": backup.{name} is not a field of Contact"):
        write(Contact, stored, lambda row: changed(backup=slip(row.backup))(row))


@both_writes
def test_copy_may_take_the_dump_of_another_model(write):
    dump = Contact(address="a@new").model_dump()
    assert write(Contact, {"address": "a@old"}, changed(**dump)) == {"address": "a@new", "backup": None}


@both_writes
def test_unchanged_fields_keep_their_text_and_defaults_are_stored(write):
    assert write(Profile, PROFILE, changed(name="Anna")) == PROFILE | {"name": "Anna", "plan": "free"}


@both_writes
def test_changed_list_keeps_the_text_of_its_other_items(write):
    def visit(profile):
        return changed(visits=[datetime.fromisoformat("2027-01-01T00:00Z"), profile.visits[0]], tags={"b"})(profile)

    result = write(Profile, PROFILE, visit)
    assert (result["visits"], result["tags"]) == (["2027-01-01T00:00:00Z", NANOS], ["b"])


@both_writes
@pytest.mark.parametrize("fields", [{"roles": ["reader", "editor"]}, {"roles": []}, {"lines": [Line("a", 2)]}])
def test_changing_a_list_with_unread_items_is_rejected(write, fields):
    with pytest.raises(InvalidArgumentError, match="the write would lose them"):
        write(Profile, PROFILE, changed(**fields))


SPELLINGS = st.recursive(
    st.sampled_from(["1", "1.0", "1.50", "1e-05", "1E3", "true", "null", '"a"']),
    lambda inner: (
        st.lists(inner, max_size=3).map(lambda items: f"[{','.join(items)}]")
        | st.dictionaries(st.sampled_from("xyz"), inner).map(
            lambda members: "{" + ",".join(f'"{name}":{text}' for name, text in members.items()) + "}"
        )
    ),
    max_leaves=8,
)


@settings(max_examples=150)
@given(SPELLINGS, SPELLINGS, SPELLINGS)
def test_mere_spellings_are_kept_and_refuse_no_write(kept, old, new):
    values = Values(dict)
    stored = f'{{"kept":{kept},"changed":{old}}}'.encode()
    expected = json.loads(f'{{"kept":{kept},"changed":{new}}}')
    _, by_update = values.update(b"k", stored, lambda row: row | {"changed": json.loads(new)})
    for data in (by_update, values.encode_over(b"k", expected, stored)):
        assert data.startswith(f'{{"kept":{kept},'.encode())
        assert json.dumps(json.loads(data)) == json.dumps(expected)


def test_rewrite_normalises():
    assert rewritten(Profile, PROFILE, copy.copy) == {
        "name": "Ann",
        "roles": ["reader"],
        "seen": MICROS,
        "visits": [MICROS, "2026-01-02T00:00:00Z"],
        "lines": [noted("a")],
        "tags": ["a"],
        "plan": "free",
    }


@both_writes
def test_older_form_of_a_row_does_not_undo_the_write(write):
    class Price(pydantic.BaseModel):
        version: int
        amount: int
        seen: datetime

        @pydantic.model_validator(mode="before")
        @classmethod
        def to_cents(cls, row):
            return row | {"version": 2, "amount": row["amount"] * 100} if row["version"] == 1 else row

    row = {"version": 1, "amount": 5, "seen": NANOS}
    assert write(Price, row, changed(amount=600)) == {"version": 2, "amount": 600, "seen": NANOS}
