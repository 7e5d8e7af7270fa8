"""Arguments are either interpreted correctly or rejected by name before anything is sent."""

import datetime
import math
import os
import pickle
from pathlib import Path
from types import SimpleNamespace

import flotta
import grpc
import pytest
from flotta import AsyncClient, Call, Client, Consistency, Delete, Get, InvalidArgumentError, OutcomeUnknownError, Put
from flotta._core import token_file
from flotta._core.addresses import AddressError, parse
from flotta._core.arguments import as_ttl, auth_metadata, token_of
from flotta._core.requests.rpc_failures import raise_transport, unreachable_error
from flotta.transport.status import Code, RpcError
from flotta_proto.kvdb import gateway_pb2 as gw

pytestmark = pytest.mark.slow

TOO_LONG = b"x" * ((16 << 20) + 1)
TOO_LONG_SAID = "value is 16777217 bytes long; the limit is 16777216"
MANY = [f"k{number}" for number in range(10_001)]
HALF_A_SECOND = datetime.timedelta(milliseconds=500)


async def write_in_transaction(client, keys, value=""):
    async def write(txn):
        for key in keys:
            txn.put(key, value)

    await client.transact(write)


@pytest.fixture
async def client(gateway):
    async with AsyncClient(gateway.address, timeout_ms=2_000) as client:
        yield client


class Array:
    """Compares each of its elements, like numpy's."""

    def __eq__(self, other: object) -> "Array":  # type: ignore[override]
        return self

    def __bool__(self) -> bool:
        raise ValueError("the truth of an array is ambiguous")


@pytest.mark.parametrize(
    ("call", "message"),
    [
        (
            lambda c: c.delete_range(start="a", end=None),
            "end is None. Check the variable; omit the argument",
        ),
        (lambda c: c.put("k", None), 'value is None; it must be str or bytes; write "" for an empty one'),
        (lambda c: c.put("k", 5), "value is 5; it must be str or bytes"),
        (lambda c: c.put("k", {"a": 1}), "value is of type dict; it must be str or bytes"),
        (lambda c: c.put(None, "v"), "key is None"),
        (lambda c: c.get(None), "key is None"),
        (lambda c: c.get(7), "key is 7"),
        (lambda c: c.delete(None), "key is None"),
        (lambda c: c.put("\ud800", "v"), "key holds a lone surrogate at 0"),
        (lambda c: c.put("k", "v", ttl_ms=-1), "ttl_ms is -1; it must be more than 0, or None for the table's default"),
        (lambda c: c.touch("k", ttl_ms=-1), "ttl_ms is -1; it must be more than 0. To remove a TTL, call persist"),
        (lambda c: c.scan(limit=-1), "limit is -1; it must be 1 or more. Skip the call for no rows, or pass None"),
        (lambda c: c.scan(reverse="false"), "reverse is of type str; it must be True or False"),
        (lambda c: c.index("recent").scan(reverse="false"), "reverse is of type str"),
        (lambda c: c.conditional().scan("a", reverse="false"), "reverse is of type str"),
        (lambda c: c.put("k", "v", ttl_ms=0.5), "ttl_ms is 0.5; it must be a whole number of milliseconds"),
        (lambda c: c.touch("k", ttl_ms=None), "ttl_ms is None; it must be more than 0. To remove a TTL, call persist"),
        (lambda c: c.touch("k", ttl_ms=0), "ttl_ms is 0; it must be more than 0. To remove a TTL, call persist(key)"),
        (lambda c: c.put("k", "v", ttl_ms=0), "ttl_ms is 0; it must be more than 0, or None for the table's default"),
        (lambda c: c.put_many({"k": "v"}, ttl_ms=0.0), "ttl_ms is 0; it must be more than 0"),
        (lambda c: c.batch([Put("k", "v", 0)]), "operations[0]: ttl_ms is 0"),
        (lambda c: c.increment("k", ttl_ms=0), "ttl_ms is 0"),
        (lambda c: c.conditional().put("k", "v", ttl_ms=0), "ttl_ms is 0"),
        (lambda c: c.conditional().touch("k", ttl_ms=0), "ttl_ms is 0; it must be more than 0. To remove a TTL"),
        (lambda c: c.update("k", bytes, ttl_ms=0), "ttl_ms is 0; it must be more than 0, or None to keep the expiry"),
        (lambda c: c.update("k", bytes, ttl_ms=5, persist=True), "ttl_ms and persist each say when the key expires"),
        (lambda c: c.put("k", "v", ttl_ms=1_800_000_000_000), "ttl_ms is 1800000000000, which is a point in time"),
        (lambda c: c.touch("k", ttl_ms=1.8e12), "ttl_ms is 1800000000000, which is a point in time"),
        (lambda c: c.lock("report", ttl_ms=0), "ttl_ms is 0; it must be more than 0, or None for the default"),
        (lambda c: c.get("k", max_staleness_ms=0), "max_staleness_ms is 0; it must be more than 0, or None"),
        (lambda c: c.rewrite(bytes, rate=0), "rate is 0; it must be 1 to 4294967295, or None for no limit"),
        (lambda c: c.count(max_staleness_ms=0), "max_staleness_ms is 0"),
        (lambda c: c.queue("jobs").put("v", dedup="k", dedup_ms=0), "dedup_ms is 0"),
        (lambda c: c.queue("jobs").consume(run_ms_max=0), "run_ms_max is 0"),
        (lambda c: c.queue("jobs").handler(run_ms_max=0), "run_ms_max is 0"),
        (lambda c: c.put("k", "v", ttl_ms=-datetime.timedelta(days=1)), "ttl_ms is -1 day, 0:00:00; it must be more"),
        (lambda c: c.queue("q").put("v", delay_ms=datetime.timedelta.max), "delay_ms is 86400000000000000"),
        (lambda c: c.put("k", "v", ttl_ms=datetime.timedelta(0)), "ttl_ms is 0:00:00; it must be more than 0"),
        (lambda c: c.put("k", "v", ttl_ms=1 << 64), "ttl_ms is 18446744073709551616; the limit is"),
        (lambda c: c.increment("k", ttl_ms=1 << 43), "ttl_ms is 8796093022208; the limit is 4398046511104"),
        (lambda c: c.put_many({"k": "v"}, ttl_ms=1 << 43), "ttl_ms is 8796093022208; the limit is 4398046511104"),
        (lambda c: c.put("k", "v", ttl_ms=math.nan), "ttl_ms is nan"),
        (lambda c: c.put("k", "v", ttl_ms=Array()), "ttl_ms is of type Array"),
        (lambda c: c.put("k", "v", if_version=-1), "if_version is -1"),
        (lambda c: c.put("k", "v", if_version="3"), "if_version is of type str"),
        (lambda c: c.put("k", "v", if_version=True), "if_version is True"),
        (lambda c: c.put("k", "v", request_id=7), "request_id is 7; it must be a str"),
        (lambda c: c.put("k", "v", request_id="\udcff"), "request_id holds a lone surrogate at 0, which is not text"),
        (lambda c: c.get("k", consistency="EVENTUAL"), "consistency is 'EVENTUAL'; write Consistency.STRONG or"),
        (lambda c: c.get("k", max_staleness_ms=-5), "max_staleness_ms is -5"),
        (lambda c: c.get("k", max_staleness_ms=1 << 32), "max_staleness_ms is 4294967296; the limit is 4294967295"),
        (lambda c: c.get("k", timeout_ms=0), "timeout_ms is 0; it must be more than 0"),
        (lambda c: c.get("k", timeout_ms=math.nan), "timeout_ms is nan"),
        (lambda c: c.get("k", timeout_ms="5s"), "timeout_ms is of type str"),
        (lambda c: c.batch([Put("a", "1"), Put("b", None)]), "operations[1]: value is None"),
        (lambda c: c.batch([Put("a", "1"), "b"]), "operations[1]: a request is of type str; it must be Get, Put or"),
        (lambda c: c.batch([Delete("a", if_version=-2)]), "operations[0]: if_version is -2"),
        (lambda c: c.batch(None), "operations is None; it must be a list of Get, Put and Delete"),
        (lambda c: c.batch(Put("a", "1")), "operations is of type Put; it must be a list of Get, Put and Delete"),
        (lambda c: c.session().put("k", None), "value is None"),
        (lambda c: c.session().get(None), "key is None"),
        (lambda c: c.session().batch([Get(None)]), "operations[0]: key is None"),
        (lambda c: c.count(None), "prefix is None"),
        (lambda c: c.index("i").count(["a"]), "values[0] is of type list; to match any of its items, wrap it in AnyOf"),
        (lambda c: c.put_many([("a", "b")]), "entries is of type list; it must be a dict of keys and values"),
        (lambda c: c.put_many({"a": "1", "b": None}), "the value of 'b' is None; it must be str or bytes"),
        (lambda c: c.put_many({"": "1"}), "key must not be empty"),
        (lambda c: c.put_many(dict.fromkeys(MANY, "1")), "entries has 10001 keys; the limit is 10000"),
        (
            lambda c: c.put_many(dict.fromkeys(MANY[:5_001], "1"), if_absent=True),
            "entries has 5001 keys; the limit is 5000 with if_absent",
        ),
        (
            lambda c: write_in_transaction(c, MANY),
            "the function reads and writes 10001 keys and ranges; the limit is 10000",
        ),
        (lambda c: c.increment(""), "key must not be empty"),
        (lambda c: c.touch("", ttl_ms=5), "key must not be empty"),
        (lambda c: c.call_many(Call("sell")), "calls is of type Call; it must be a list of Call"),
        (lambda c: c.call_many([("sell", "pear")]), "calls[0] is of type tuple; it must be a Call"),
        (lambda c: c.transact("sell"), "function is of type str; it must be one that takes a transaction"),
    ],
)
async def test_invalid_arguments_are_rejected_before_sending(client, gateway, call, message):
    with pytest.raises(InvalidArgumentError) as refused:
        await call(client)
    assert str(refused.value).startswith(message)
    assert not gateway.seen


@pytest.mark.parametrize(
    ("call", "message"),
    [
        (lambda c: c.put("k", TOO_LONG), TOO_LONG_SAID),
        (lambda c: c.put("k", TOO_LONG.decode()), TOO_LONG_SAID),
        (lambda c: c.session().put("k", TOO_LONG), TOO_LONG_SAID),
        (lambda c: c.batch([Put("a", "1"), Put("k", TOO_LONG)]), f"operations[1]: {TOO_LONG_SAID}"),
        (lambda c: c.put_many({"k": TOO_LONG}), "the value of 'k' is 16777217 bytes long; the limit is 16777216"),
        (lambda c: write_in_transaction(c, "k", TOO_LONG), f"{TOO_LONG_SAID} (table default, key 'k')"),
    ],
)
async def test_oversized_value_is_rejected_before_sending(client, gateway, call, message):
    with pytest.raises(flotta.PayloadTooLargeError) as refused:
        await call(client)
    assert str(refused.value) == message
    assert not gateway.seen


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ({"prefix": None}, "prefix is None"),
        ({"start": 5}, "start is 5"),
        ({"end": None}, "end is None"),
        ({"limit": 1.5}, "limit is 1.5"),
        ({"token": 7}, "token is 7"),
        ({"timeout_ms": -1}, "timeout_ms is -1"),
        ({"consistency": "STRONG"}, "consistency is 'STRONG'"),
    ],
)
async def test_invalid_scan_is_rejected_on_creation(client, arguments, message):
    with pytest.raises(InvalidArgumentError, match=message):
        client.scan(**arguments)


async def test_all_bytes_and_time_types_are_accepted(client, gateway):
    await client.put(bytearray(b"a"), memoryview(b"1"), ttl_ms=HALF_A_SECOND, timeout_ms=math.inf)
    await client.put("b", b"2", ttl_ms=1500.0, timeout_ms=datetime.timedelta(seconds=3))
    await client.put("c", "3", ttl_ms=datetime.timedelta(microseconds=1), request_id=None)
    await client.get("a", max_staleness_ms=HALF_A_SECOND, consistency=2)
    first, second, third, read = gateway.seen
    assert (first.key, first.value, first.options.ttl_ms) == (b"a", b"1", 500)
    assert (second.options.ttl_ms, third.options.ttl_ms) == (1500, 1)
    assert third.ctx.request_id.startswith("flotta:")
    assert (read.options.max_staleness_ms, read.options.consistency) == (500, gw.EVENTUAL)
    assert [entry.value async for entry in client.scan(bytearray(b"a"), timeout_ms=math.inf)] == [b"1"]


@pytest.mark.parametrize("years", [0, 50, 60, 100])
async def test_long_ttls_reach_the_cluster(client, gateway, years):
    ttl_ms = years * 365 * 86_400_000
    await client.put("k", "v", ttl_ms=as_ttl(ttl_ms))
    assert gateway.seen[-1].options.ttl_ms == ttl_ms


async def test_version_0_means_the_key_is_absent(client, gateway):
    """`if_version=entry.version if entry else 0` loses no update."""
    version = await client.put("k", "1", if_version=0)
    with pytest.raises(flotta.VersionMismatchError, match="if_version is 0, but the key exists"):
        await client.put("k", "2", if_version=0)
    with pytest.raises(flotta.VersionMismatchError, match=f"if_version is 0, but the key has version {version}"):
        await client.delete("k", if_version=0)
    assert (await client.get("k")).value == b"1"
    assert await client.delete("absent", if_version=0) is None
    wished = [
        Put("k", "3", if_version=0),
        Delete("k", if_version=0),
        Delete("none", if_version=0),
        Put("new", "1", if_version=0),
    ]
    first, second, third, fourth = await client.batch(wished, return_errors=True)
    assert isinstance(first, flotta.VersionMismatchError)
    assert isinstance(second, flotta.VersionMismatchError)
    assert third is None
    assert isinstance(fourth, int)
    with pytest.raises(flotta.AlreadyExistsError):
        await client.put("k", "4", if_absent=True)
    await client.put("k", "5", if_version=None)


async def test_errors_use_the_callers_argument_names(client, gateway):
    text = "options.if_not_exists and options.if_version_equals contradict each other; set one of them"
    gateway.script = [gw.Status(code=gw.Status.INVALID_ARGUMENT, message=text)]
    with pytest.raises(InvalidArgumentError, match=r"^if_absent and if_version contradict each other"):
        await client.put("k", "v", if_absent=True, if_version=3)
    gateway.script = [gw.Status(code=gw.Status.INVALID_ARGUMENT, message="page_token is damaged, or of another scan")]
    with pytest.raises(InvalidArgumentError, match=r"^token is damaged"):
        [entry async for entry in client.scan(token=b"\x01")]
    text = "items has 1001 entries; the limit is 1000"
    with pytest.raises(InvalidArgumentError, match=r"^operations has 1001 entries; the limit is 1000"):
        raise_transport(RpcError(Code.INVALID_ARGUMENT, text), "a:7000")


def test_table_error_keeps_its_message():
    text = "table ns/jobs is read-only"
    with pytest.raises(flotta.PreconditionFailedError, match=f"^{text}$"):
        raise_transport(RpcError(Code.FAILED_PRECONDITION, text), "a:7000")


def test_unanswered_call_says_where_to_look():
    late = RpcError(Code.DEADLINE_EXCEEDED, "Deadline Exceeded")
    with pytest.raises(OutcomeUnknownError, match=r"a:7000: the call timed out; if `flotta status` shows no fault"):
        raise_transport(late, "a:7000")


@pytest.mark.parametrize(
    ("reason", "words"),
    [
        ("the server violated the protocol: it speaks HTTP/1", "name the port of a gateway"),
        ("[SSL: CERTIFICATE_VERIFY_FAILED] self-signed certificate", "CA file of this cluster, in a URL as ?ca="),
        ("[SSL: CERTIFICATE_VERIFY_FAILED] certificate is not valid for 'a'.", "set tls_server_name to a name in it"),
        ("[SSL: WRONG_VERSION_NUMBER] wrong version number", "it does not use TLS; leave out tls_ca_file"),
        ("Connection reset", "(tls_ca_file is not set); a URL for TLS begins with flottas://"),
        ("Connection refused", "at a:1: Connection refused"),
    ],
)
def test_connection_errors_are_explained(reason, words):
    assert words in str(unreachable_error("a:1", reason, "", False, None))


def test_request_type_covers_mixed_lists():
    requests: list[flotta.Request] = [Put("a", "1"), Delete("b"), Get("c")]
    assert len(requests) == 3
    assert flotta.__version__


@pytest.mark.parametrize(
    ("text", "found"),
    [
        ("db1", ("db1:7000",)),
        ("db1:7001", ("db1:7001",)),
        (" a:1, b ", ("a:1", "b:7000")),
        ("flotta://a:1,b:2/", ("a:1", "b:2")),
        ("[::1]:8000", ("[::1]:8000",)),
        ("[::1]", ("[::1]:7000",)),
        ("dns:///db1:7000", ("dns:///db1:7000",)),
    ],
)
def test_common_address_forms_are_parsed(text, found):
    assert parse(text, 7000) == found


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("a:99999", "'a:99999' is not an address; write \"host:port\""),
        ("a:0", "'a:0' is not an address"),
        ("a:", "'a:' is not an address"),
        (":7000", "':7000' is not an address"),
        ("a b:7000", "is not an address"),
        ("a:7000 b:7000", 'write "host:port", and commas between several'),
        ("http://a:7000", "'http://a:7000' is not an address"),
        ("::1", r'is ambiguous; write "\[::1\]:7000"'),
        ("fd09::1:7100", r'is ambiguous; write "\[fd09::1\]:7100"'),
        ("fd09::1234", r'is ambiguous; write "\[fd09::1234\]:7000"'),
        ("x[::1]:7000", "is not an address"),
        ("", "no address was given"),
        (7000, "7000 is not an address"),
        (None, "None is not an address"),
    ],
)
def test_invalid_address_is_rejected(text, message):
    with pytest.raises(AddressError, match=message):
        parse(text, 7000)


def test_constructor_rejects_invalid_addresses(monkeypatch):
    for wrong in [("db1", 7000), (None,), ("a:99999",), ("",)]:
        with pytest.raises(InvalidArgumentError, match=r"is not an address|no address was given"):
            Client(*wrong)
    with pytest.raises(AttributeError, match=r'Client.smart was removed: .* with Client\("host:7000"\)'):
        Client.smart("db1:9001", internal_token="t")
    monkeypatch.setenv("FLOTTA_GATEWAY", "db1:x")
    with pytest.raises(InvalidArgumentError, match="FLOTTA_GATEWAY: 'db1:x' is not an address"):
        Client()
    with pytest.raises(InvalidArgumentError, match="tls is of type str; write TlsFiles"):
        Client("localhost:7000", tls="ca.pem")
    Client("localhost:7000").close()


async def test_default_address_comes_from_the_environment(gateway, monkeypatch):
    monkeypatch.setenv("FLOTTA_GATEWAY", gateway.address)
    async with AsyncClient() as client:
        await client.put("k", "v")
    assert len(gateway.seen) == 1
    assert Consistency(1) is Consistency.STRONG


@pytest.mark.parametrize("saved", [b"abc", b"\xef\xbb\xbfabc\r\n", "\ufeffabc\n".encode("utf-16-le")])
def test_a_token_comes_from_the_file_that_a_variable_names(monkeypatch, tmp_path, saved):
    monkeypatch.delenv("FLOTTA_TOKEN", raising=False)
    assert token_of(None) == "" and auth_metadata("") == ()
    (tmp_path / "token").write_bytes(saved)
    monkeypatch.setenv("FLOTTA_TOKEN_FILE", "~/token")
    monkeypatch.setenv("HOME", str(tmp_path))
    assert auth_metadata(token_of(None)) == (("authorization", "Bearer abc"),)
    assert token_of("given") == "given" and token_of("") == ""
    monkeypatch.setenv("FLOTTA_TOKEN", "other")
    assert token_of(None) == "other"


def test_replaced_token_file_is_reloaded(monkeypatch, tmp_path):
    monkeypatch.delenv("FLOTTA_TOKEN", raising=False)
    monkeypatch.setenv("FLOTTA_TOKEN_FILE", str(tmp_path / "token"))
    now_s = 0.0
    monkeypatch.setattr(token_file, "time", SimpleNamespace(monotonic=lambda: now_s))
    (tmp_path / "token").write_text("first")
    token = token_of(None)
    for saved, then in [("second", "second"), ("", "second"), ("not one", "second"), ("third", "third")]:
        (tmp_path / "token").write_text(saved)
        now_s += token_file.CHECK_S
        assert auth_metadata(token) == (("authorization", f"Bearer {then}"),)


async def test_call_waits_until_the_gateway_knows_a_rotated_token(gateway, monkeypatch, tmp_path):
    monkeypatch.delenv("FLOTTA_TOKEN", raising=False)
    monkeypatch.setenv("FLOTTA_TOKEN_FILE", str(tmp_path / "token"))
    (tmp_path / "token").write_text("first")
    refusals = [grpc.StatusCode.UNAUTHENTICATED] * 3
    async with AsyncClient(gateway.address) as client:
        gateway.script = list(refusals)
        with pytest.raises(flotta.PermissionDeniedError):
            await client.put("k", "v")
        assert len(gateway.script) == 2, "the token did not change, so it is wrong"
        (tmp_path / "token").write_text("second")
        gateway.script = list(refusals)
        assert await client.put("k", "v") and not gateway.script
        monkeypatch.setattr(token_file, "NEW_S", 0)
        gateway.script = list(refusals)
        with pytest.raises(flotta.PermissionDeniedError):
            await client.put("k", "v")


def test_unreadable_token_file_is_logged_once(monkeypatch, tmp_path, caplog):
    monkeypatch.delenv("FLOTTA_TOKEN", raising=False)
    monkeypatch.setattr(token_file, "CHECK_S", 0)
    monkeypatch.setenv("FLOTTA_TOKEN_FILE", "token")
    monkeypatch.chdir(tmp_path)
    Path("token").write_text("first")
    token = token_of(None)
    monkeypatch.chdir("/")
    assert token() == "first" and not caplog.messages
    (tmp_path / "token").unlink()
    assert [token() for _ in range(3)] == ["first"] * 3
    assert len(caplog.messages) == 1


def test_a_token_is_read_from_a_pipe_once(monkeypatch):
    monkeypatch.delenv("FLOTTA_TOKEN", raising=False)
    monkeypatch.setattr(token_file, "CHECK_S", 0)
    reader, writer = os.pipe()
    os.write(writer, b"first\n")
    os.close(writer)
    monkeypatch.setenv("FLOTTA_TOKEN_FILE", f"/dev/fd/{reader}")
    token = token_of(None)
    os.close(reader)
    assert auth_metadata(token) == (("authorization", "Bearer first"),)
    assert auth_metadata(pickle.loads(pickle.dumps(token))) == (("authorization", "Bearer first"),)


def test_file_without_a_token_is_rejected_by_name(monkeypatch, tmp_path):
    monkeypatch.delenv("FLOTTA_TOKEN", raising=False)
    path = tmp_path / "token"
    monkeypatch.setenv("FLOTTA_TOKEN_FILE", str(path))
    for saved, message in [(None, "No such file"), (b"\n", "is empty"), (b"\xff\xfe\x00", "it is not a text file")]:
        if saved is not None:
            path.write_bytes(saved)
        with pytest.raises(InvalidArgumentError, match=f"FLOTTA_TOKEN_FILE: {path}.*{message}"):
            Client()
    path.write_bytes(b"one two")
    with pytest.raises(InvalidArgumentError, match="token must be the token alone"):
        Client()
