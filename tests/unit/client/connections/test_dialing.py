"""How both clients reach a server: kinds of targets, names with several addresses, CONNECT proxies, and TLS names."""

import base64
import select
import socket
import ssl
import threading
from contextlib import ExitStack, contextmanager
from types import SimpleNamespace

import pytest
from flotta import UnavailableError
from flotta.command_line import process_health
from flotta.transport import dial
from flotta.transport.status import RpcError
from flotta.urls import parse_url
from flotta_proto.kvdb.gateway_pb2 import PutResponse, Status
from flotta_runtime.tls.process_tls import Tls

from tests.harness.client.both_clients import ByTasks, ByThreads, one
from tests.harness.network.certificates import Authority
from tests.harness.network.http2_peer import listening, serving

both = pytest.mark.parametrize("kind", [ByTasks, ByThreads], ids=["tasks", "threads"])
IPV6 = pytest.param("ipv6:", marks=pytest.mark.system)  # `make test` does not require IPv6 on loopback


def stored(peer, stream):
    peer.reply(stream, PutResponse(status=Status(code=Status.OK), version=7).SerializeToString())


def put(kind, address, timeout_ms=30_000, **named):
    """A write that is retried only if it was not sent."""
    with kind(address, idempotent_writes=False, timeout_ms=timeout_ms, **named) as client:
        return one(client, lambda client: client.put("k", "v"))


def authorities(peers):
    return [stream.headers[":authority"] for peer in peers for stream in peer.singles]


def port_of(address):
    return int(address.rpartition(":")[2])


@pytest.fixture
def names(monkeypatch):
    """The resolver knows only these names, and 127.0.0.1. Each has a list of ports on 127.0.0.1."""
    known = {}

    def resolve(host, port, **_):
        if host != b"127.0.0.1" and host.decode() not in known:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        ports = known.get(host.decode(), [port])
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", ("127.0.0.1", port)) for port in ports]

    monkeypatch.setattr(socket, "getaddrinfo", resolve)
    return known


@pytest.fixture
def refusing():
    with socket.socket() as held:
        held.bind(("127.0.0.1", 0))
        yield held.getsockname()[1]


@both
@pytest.mark.parametrize("scheme", ["dns:///", "ipv4:", IPV6, "unix://"])
def test_each_kind_of_target_is_reached(kind, scheme, tmp_path):
    family, place = {
        "ipv6:": (socket.AF_INET6, ("::1", 0)),
        "unix://": (socket.AF_UNIX, str(tmp_path / "s")),
    }.get(scheme, (socket.AF_INET, ("127.0.0.1", 0)))
    with serving(stored, listener=socket.create_server(place, family=family)) as (address, peers):
        assert put(kind, scheme + address) == 7
    assert authorities(peers) == ["localhost" if scheme == "unix://" else address]


@both
@pytest.mark.parametrize("first", ["refuses", "is silent", "closes"])
def test_the_next_address_of_a_name_is_tried(kind, first, names, refusing, monkeypatch):
    monkeypatch.setattr(dial, "CONNECT_S", 600)  # the call must not depend on this timeout
    monkeypatch.setattr(dial, "STAGGER_S", 0.01 if first == "is silent" else 600)
    with socket.create_server(("127.0.0.1", 0)) as silent, listening(id) as closing, serving(stored) as (good, peers):
        bad = {"refuses": refusing, "is silent": silent.getsockname()[1], "closes": port_of(closing)}[first]
        names["db.test"] = [bad, port_of(good)]
        assert put(kind, "db.test:7000") == 7
    assert authorities(peers) == ["db.test:7000"]


@both
def test_a_silent_connection_to_the_only_address_is_not_awaited(kind, monkeypatch):
    """As behind a load balancer that gives the first connection to a hung gateway."""
    monkeypatch.setattr(dial, "CONNECT_S", 600)
    with socket.create_server(("127.0.0.1", 0)) as silent, serving(stored) as (good, peers):
        ports = iter([silent.getsockname()[1], port_of(good)])
        monkeypatch.setattr(dial._Dial, "_resolve", lambda _: [(socket.AF_INET, ("127.0.0.1", next(ports)))])
        assert put(kind, "db.test:7000", timeout_ms=20_000) == 7
    assert authorities(peers) == ["db.test:7000"]


@pytest.fixture
def name_server(monkeypatch):
    """Every name is 127.0.0.1, but lookups hang until the event is set."""
    answers = threading.Event()

    def resolve(_host, port, *_, **__):
        answers.wait()
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", ("127.0.0.1", port))]

    monkeypatch.setattr(socket, "getaddrinfo", resolve)
    yield answers
    answers.set()


@both
@pytest.mark.usefixtures("name_server")
def test_a_slow_lookup_is_named_as_the_cause(kind, refusing):
    with pytest.raises(UnavailableError, match=r"db\.test cannot be resolved in time: check the name servers"):
        put(kind, f"db.test:{refusing}", timeout_ms=1_000)


@pytest.mark.parametrize(("ended_s", "is_named"), [(99.9, True), (95.1, False)])
def test_a_lookup_that_left_little_time_is_named(monkeypatch, ended_s, is_named):
    """A dead name server costs five seconds, which is also the default timeout."""
    lookup = dial.NameLookup()
    lookup.name = "db.test"
    lookup.ended_s = ended_s
    monkeypatch.setattr(dial, "time", SimpleNamespace(monotonic=lambda: 100.0))
    assert ("DNS" in dial.connect_timeout(5.0, lookup).details) == is_named


async def test_status_waits_for_a_slow_lookup(name_server, refusing, monkeypatch):
    call = process_health.AsyncChannels.call

    async def answer_after_a_timeout(*arguments):
        try:
            return await call(*arguments)
        except RpcError:
            name_server.set()
            raise

    monkeypatch.setattr(process_health.AsyncChannels, "call", answer_after_a_timeout)
    answer = await process_health.ask_gateway(f"db.test:{refusing}", 1.0, None)
    assert "refused" in answer.health.details


@pytest.mark.usefixtures("three_attempts")
def test_the_error_names_the_address_that_got_furthest(names, refusing):
    def http1(connection):
        connection.sendall(b"HTTP/1.1 400 Bad Request\r\n\r\n")
        while connection.recv(1_000):
            pass

    with listening(http1) as address, pytest.raises(UnavailableError, match="speaks HTTP/1"):
        names["db.test"] = [refusing, port_of(address), refusing]
        put(ByThreads, "db.test:7000")
    with pytest.raises(UnavailableError, match=r"the name other\.test cannot be resolved: Name or service not known"):
        put(ByThreads, "other.test:7000")


@contextmanager
def connect_proxy(monkeypatch, upstream, user="", answer=b"HTTP/1.1 200 OK\r\nVia: test\r\n\r\n"):
    """The environment's proxy, which tunnels to `upstream` whatever is asked. Yields the requests' lines."""
    requests = []

    def serve(client):
        with client.makefile("rb", buffering=0) as lines:
            requests.append([line.decode().strip() for line in iter(lambda: lines.readline().strip(), b"")])
        client.sendall(answer)
        if b" 200 " in answer:
            with socket.socket() as server:
                server.connect(("127.0.0.1", port_of(upstream)))
                while data := (source := select.select([client, server], [], [])[0][0]).recv(1 << 16):
                    (server if source is client else client).sendall(data)

    with listening(serve) as address:
        monkeypatch.setenv("FLOTTA_USE_PROXY", "1")
        monkeypatch.setenv("grpc_proxy", f"http://{user}{address}")
        monkeypatch.setenv("no_grpc_proxy", "exempt.test")
        yield requests


@both
@pytest.mark.parametrize(("user", "secret"), [("", None), ("me:p%40ss@", b"me:p@ss"), ("me@", b"me:")])
@pytest.mark.usefixtures("names")
def test_a_proxy_resolves_the_name_and_gets_its_own_credentials(kind, user, secret, monkeypatch):
    monkeypatch.setenv("FLOTTA_ALLOW_PLAINTEXT", "true")
    with serving(stored) as (address, peers), connect_proxy(monkeypatch, address, user) as requests:
        assert put(kind, "db.test:7000", token="token") == 7
    credentials = [f"Proxy-Authorization: Basic {base64.b64encode(secret).decode()}"] if secret else []
    assert requests == [["CONNECT db.test:7000 HTTP/1.1", "Host: db.test:7000", *credentials]]
    assert authorities(peers) == ["db.test:7000"]


def test_an_exempt_host_is_reached_directly(names, monkeypatch):
    with serving(stored) as (address, _), connect_proxy(monkeypatch, address) as requests:
        names["db.exempt.test"] = [port_of(address)]
        assert put(ByThreads, "db.exempt.test:7000") == 7
    assert requests == []


@pytest.mark.usefixtures("three_attempts", "names")
@pytest.mark.parametrize(
    ("answer", "words"),
    [(b"HTTP/1.1 407 Who\r\n\r\n", "it answered CONNECT with 'HTTP/1.1 407 Who'"), (b"", "it did not answer CONNECT")],
)
def test_a_proxy_that_refuses_is_named_and_leaves_no_doubt(answer, words, monkeypatch):
    with connect_proxy(monkeypatch, "", "me:secret@", answer), pytest.raises(UnavailableError) as error:
        put(ByThreads, "db.test:7000")
    assert str(error.value).endswith(f"through the proxy: {words}")
    assert "secret" not in str(error.value)


@both
@pytest.mark.parametrize(("server_name", "is_proxied"), [(None, False), ("cert.test", False), ("cert.test", True)])
def test_tls_server_name_is_also_the_authority(kind, server_name, is_proxied, names, tmp_path, monkeypatch):
    """Proxies route by both, and refuse a request where they differ."""
    authority, indicated = Authority(tmp_path), []
    pair = authority.sign("gateway", f"DNS:{server_name or 'db.test'}")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(pair.cert, pair.key)
    context.set_alpn_protocols(["h2"])
    context.sni_callback = lambda _socket, name, _context: indicated.append(name)
    with serving(stored, tls=context) as (address, peers), ExitStack() as stack:
        if is_proxied:
            stack.enter_context(connect_proxy(monkeypatch, address))
        else:
            names["db.test"] = [port_of(address)]
        assert put(kind, "db.test:7000", tls=authority.files(None, server_name=server_name)) == 7
    assert (indicated, authorities(peers)) == ([server_name or "db.test"], [server_name or "db.test:7000"])
    assert peers[0].singles[0].headers[":scheme"] == "https"


def serving_tls(authority):
    pair, context = authority.sign("gateway", "DNS:db.test"), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(pair.cert, pair.key)
    context.set_alpn_protocols(["h2"])
    return serving(stored, tls=context)


@pytest.mark.parametrize("server_name", [None, "db.test."])
def test_name_with_final_dot_matches_certificate(server_name, names, tmp_path):
    with serving_tls(authority := Authority(tmp_path)) as (address, _):
        names["db.test."] = [port_of(address)]
        assert put(ByThreads, "db.test.:7000", tls=authority.files(None, server_name=server_name)) == 7


def test_system_ca_directory_is_trusted(tmp_path, monkeypatch):
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "absent.pem"))
    monkeypatch.setenv("SSL_CERT_DIR", str(tmp_path))
    trusted, unlisted = Authority(tmp_path / "elsewhere", "trusted"), Authority(tmp_path, "unlisted")
    (tmp_path / "0123abcd.0").symlink_to(tmp_path / "removed.pem")
    (tmp_path / "0123abcd.1").symlink_to(trusted.cert)
    with serving_tls(trusted) as (address, _):
        assert put(ByThreads, f"flottas://{address}?server_name=db.test") == 7
    assert unlisted.cert.read_bytes() not in Tls(parse_url("flottas://db.test").tls).content.ca
