"""TLS files: errors are specific, replacements are loaded, and invalid ones change nothing."""

from __future__ import annotations

import asyncio
import socket
import ssl
import subprocess
import sys
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any, ClassVar

import grpc
import grpc.aio
import httpx
import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from flotta_proto.kvdb import kvstore_pb2, kvstore_pb2_grpc
from flotta_runtime.config.settings import GrpcSettings
from flotta_runtime.config.settings_load import SettingsError, load_settings
from flotta_runtime.errors import StartupError
from flotta_runtime.monitoring.metrics import Metrics
from flotta_runtime.rpc.server import GrpcServer, build_server, channel
from flotta_runtime.tls.native_tls import linked_tls
from flotta_runtime.tls.process_tls import Tls, TlsContent, TlsError, TlsFiles, client_tls, tls_hint
from flotta_runtime.tls.ssl_contexts import client_ssl_context
from flotta_runtime.tls.tls_watch import follow_files
from flotta_runtime.web.server import HttpServer, status_app
from pydantic import SecretStr

from tests.harness.network.certificates import Authority, Pair, replace


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return Authority(tmp_path_factory.mktemp("authority"))


@pytest.fixture(scope="module")
def untrusted_ca(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return Authority(tmp_path_factory.mktemp("stranger"), "stranger-ca")


@pytest.fixture
def pair(authority: Authority, tmp_path: Path) -> Pair:
    """A pair of this test's own, which it may replace."""
    server = authority.sign("server")
    own = Pair(tmp_path / "server.pem", tmp_path / "server.key")
    replace(own, server)
    return own


# --- what is wrong is named -----------------------------------------------------------------------------------------


def test_each_wrong_file_is_named_with_its_setting(authority: Authority, pair: Pair, tmp_path: Path) -> None:
    other, text = authority.sign("other"), tmp_path / "text"
    text.write_text("no certificate")
    broken = tmp_path / "broken.pem"
    broken.write_text("-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n")
    locked = tmp_path / "locked.key"
    locked.write_text("-----BEGIN ENCRYPTED PRIVATE KEY-----\n-----END ENCRYPTED PRIVATE KEY-----\n")
    absent = tmp_path / "absent"
    wrong = {
        TlsFiles(absent, pair.key): f"tls_cert_file {absent} cannot be read: No such file",
        TlsFiles(pair.cert, absent): f"tls_key_file {absent} cannot be read: No such file",
        TlsFiles(pair.cert, pair.key, absent): f"tls_client_ca_file {absent} cannot be read",
        TlsFiles(ca_file=absent): f"tls_ca_file {absent} cannot be read",
        TlsFiles(ca_file=tmp_path): f"tls_ca_file {tmp_path} cannot be read: Is a directory",
        TlsFiles(text, pair.key): f"tls_cert_file {text} holds no certificate in PEM form",
        TlsFiles(pair.cert, text): f"tls_key_file {text} holds no private key in PEM form",
        TlsFiles(pair.cert, locked): f"tls_key_file {locked} is protected by a passphrase",
        TlsFiles(ca_file=broken): f"tls_ca_file {broken} cannot be used",
        TlsFiles(broken, pair.key): f"tls_cert_file {broken} and tls_key_file {pair.key} cannot be used",
        TlsFiles(pair.cert, other.key): f"tls_key_file {other.key} is not the key of tls_cert_file {pair.cert}",
        TlsFiles(cert_file=pair.cert): "tls_key_file is missing",
        TlsFiles(key_file=pair.key): "tls_cert_file is missing",
        TlsFiles(client_ca_file=authority.cert): "tls_cert_file is missing",
        TlsFiles(server_name="x"): "tls_ca_file is missing",
    }
    for files, sentence in wrong.items():
        with pytest.raises(TlsError) as caught:
            Tls(files)
        assert sentence in str(caught.value)


@pytest.mark.parametrize("before", ["\ufeff", "# F\u0151tan\u00fas\u00edtv\u00e1ny\r\n"], ids=["mark", "comment"])
def test_ca_files_tolerate_bundle_and_editor_formatting(authority: Authority, tmp_path: Path, before: str) -> None:
    saved, pem = tmp_path / "ca.pem", authority.cert.read_bytes()
    saved.write_bytes(before.encode() + pem)
    tls = client_tls(TlsFiles(ca_file=saved))
    assert tls is not None
    assert tls.content.ca.isascii() and tls.content.ca.endswith(pem)


def test_client_that_would_use_plaintext_is_refused(pair: Pair) -> None:
    assert client_tls(None) is None
    assert client_tls(TlsFiles()) is None
    with pytest.raises(TlsError, match="tls_ca_file is missing"):
        client_tls(TlsFiles(pair.cert, pair.key))


def test_paths_may_be_strings(authority: Authority, pair: Pair) -> None:
    tls = client_tls(TlsFiles(str(pair.cert), str(pair.key), ca_file=str(authority.cert)))
    assert tls is not None
    assert tls.content.ca == authority.cert.read_bytes()
    assert not tls.refresh()
    with pytest.raises(TlsError, match="tls_ca_file"):
        client_tls(TlsFiles(ca_file=""))  # no reason to speak in the clear


class Demo(GrpcSettings):
    """A service for tests."""

    service: ClassVar[str] = "tlsdemo"


def test_invalid_files_are_settings_errors(authority: Authority, pair: Pair, tmp_path: Path) -> None:
    environ = {"KVDB_INTERNAL_GRPC_TOKEN": "t", "FLOTTA_TLS_CA_FILE": ""}
    assert load_settings(Demo, [], environ).tls() is None
    flags = [
        *("--tls-cert-file", str(pair.cert), "--tls-key-file", str(pair.key)),
        *("--tls-ca-file", str(authority.cert)),
    ]
    loaded = load_settings(Demo, flags, environ)
    tls = loaded.tls()
    assert tls is not None
    assert tls.serves and tls.dials
    with pytest.raises(SettingsError, match=r"tls_cert_file .*absent cannot be read"):
        load_settings(Demo, ["--tls-cert-file", str(tmp_path / "absent"), "--tls-key-file", str(pair.key)], environ)
    with pytest.raises(SettingsError, match="tls_key_file is missing"):
        load_settings(Demo, ["--tls-cert-file", str(pair.cert)], environ)
    pair.key.unlink()
    with pytest.raises(StartupError, match="tls_key_file"):
        loaded.tls()


def test_service_with_peers_needs_both_client_and_server_tls(authority: Authority, pair: Pair) -> None:
    made = Demo(internal_token=SecretStr("t"), tls_cert_file=pair.cert, tls_key_file=pair.key)
    with pytest.raises(ValueError, match="tls_ca_file is missing"):
        made.check_tls_both_ways()
    made = Demo(internal_token=SecretStr("t"), tls_ca_file=authority.cert)
    with pytest.raises(ValueError, match="tls_cert_file is missing"):
        made.check_tls_both_ways()


# --- replacements ---------------------------------------------------------------------------------------------------


def test_replacement_is_loaded_and_a_bad_one_reported_once(authority: Authority, pair: Pair) -> None:
    tls = Tls(authority.files(pair))
    taken: list[bytes] = []
    tls.on_change(lambda content: taken.append(content.cert))
    assert not tls.refresh()
    first = tls.content
    replace(pair, authority.sign("second"))
    assert tls.refresh()
    assert (tls.generation, taken) == (1, [tls.content.cert])
    assert tls.content != first
    second = tls.content
    pair.key.write_text("half a ke")
    assert not tls.refresh()  # perhaps the other half comes in a moment
    with pytest.raises(TlsError, match="tls_key_file"):
        tls.refresh()
    assert not tls.refresh()
    assert (tls.content, tls.generation) == (second, 1)
    replace(pair, authority.sign("third"))
    assert tls.refresh()
    assert tls.generation == 2


def test_key_is_loaded_once_its_permissions_are_fixed(
    authority: Authority, pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Permissions are simulated, because root may read everything."""
    open_path = Path.open

    def open_with_permissions(path: Path, *args: Any, **options: Any) -> Any:
        if path == pair.key and not path.stat().st_mode & 0o400:
            raise PermissionError(13, "Permission denied")
        return open_path(path, *args, **options)

    monkeypatch.setattr(Path, "open", open_with_permissions)
    tls = Tls(authority.files(pair))
    replace(pair, authority.sign("second"))
    pair.key.chmod(0)
    assert not tls.refresh()
    with pytest.raises(TlsError, match=r"tls_key_file .* cannot be read: Permission denied"):
        tls.refresh()
    assert not tls.refresh()
    pair.key.chmod(0o600)
    assert tls.refresh() and tls.content.key == pair.key.read_bytes()


def test_importing_it_loads_neither_openssl_nor_grpc() -> None:
    program = "import sys, flotta_runtime.tls.process_tls; print(*{'ssl', 'grpc'} & set(sys.modules))"
    assert subprocess.check_output([sys.executable, "-c", program], text=True).split() == []


def test_replacement_refused_by_a_consumer_is_not_applied(authority: Authority, pair: Pair) -> None:
    tls = Tls(authority.files(pair))

    def refuse(content: object) -> None:
        raise ValueError("not for me")

    taken: list[TlsContent] = []
    tls.on_change(taken.append)
    tls.on_change(refuse)
    before = tls.content
    replace(pair, authority.sign("second"))
    assert not tls.refresh()
    with pytest.raises(TlsError, match="not for me"):
        tls.refresh()
    assert tls.content is before and taken[-1] is before, "who had taken it already goes back"


async def test_service_reloads_its_tls_files(
    authority: Authority, pair: Pair, capsys: pytest.CaptureFixture[str]
) -> None:
    tls = Tls(authority.files(pair))
    taken = asyncio.Event()
    tls.on_change(lambda content: taken.set())
    task = asyncio.create_task(follow_files(tls, look_ms=5, prefix="mirror_"))
    try:
        async with asyncio.timeout(20):
            pair.cert.unlink()
            text = ""
            while "keeping the old ones" not in text:
                await asyncio.sleep(0.01)
                text += capsys.readouterr().err
            replace(pair, authority.sign("second"))
            await taken.wait()
    finally:
        task.cancel()
    assert text.count("keeping the old ones") == 1
    assert f"mirror_tls_cert_file {pair.cert}" in text


# --- what links have against a certificate --------------------------------------------------------------------------


def self_signed(folder: Path, *extensions: x509.ExtensionType) -> Pair:
    pair = Pair(folder / "own.pem", folder / "own.key")
    key, now = ec.generate_private_key(ec.SECP256R1()), datetime.now(UTC)
    name = x509.Name.from_rfc4514_string("CN=localhost")
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, now - timedelta(1), now + timedelta(30))
    for extension in extensions:
        builder = builder.add_extension(extension, critical=isinstance(extension, x509.BasicConstraints))
    pair.cert.write_bytes(builder.sign(key, SHA256()).public_bytes(Encoding.PEM))
    pair.key.write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
    return pair


NAMED = x509.SubjectAlternativeName([x509.DNSName("localhost")])
AUTHORITY = x509.BasicConstraints(ca=True, path_length=None)  # the default of `openssl req -x509`
NO_AUTHORITY = x509.BasicConstraints(ca=False, path_length=None)
CLIENT_ONLY = x509.ExtendedKeyUsage([x509.ExtendedKeyUsageOID.CLIENT_AUTH])
SERVER_ONLY = x509.ExtendedKeyUsage([x509.ExtendedKeyUsageOID.SERVER_AUTH])


@pytest.mark.parametrize(
    ("extensions", "words"),
    [
        ((AUTHORITY,), "is a CA certificate (CA:TRUE)"),
        ((AUTHORITY, NAMED), "is a CA certificate (CA:TRUE)"),
        ((NO_AUTHORITY,), "names no host; it needs a subjectAltName"),
        ((NO_AUTHORITY, NAMED, CLIENT_ONLY), "must have serverAuth"),
        ((NO_AUTHORITY, NAMED, SERVER_ONLY), "must have clientAuth"),
    ],
)
def test_certificate_that_links_would_refuse_fails_startup(
    tmp_path: Path, extensions: tuple[x509.ExtensionType, ...], words: str
) -> None:
    pair = self_signed(tmp_path, *extensions)
    with pytest.raises(StartupError) as caught:
        linked_tls(Tls(TlsFiles(pair.cert, pair.key, pair.cert, pair.cert)))
    assert str(caught.value).startswith(f"tls_cert_file {pair.cert} ")
    assert words in str(caught.value)


def test_only_certificates_that_links_accept_are_loaded(authority: Authority, pair: Pair, tmp_path: Path) -> None:
    one_way = self_signed(tmp_path, NO_AUTHORITY, NAMED, SERVER_ONLY)
    assert linked_tls(Tls(TlsFiles(one_way.cert, one_way.key, None, one_way.cert))) is not None
    many = ",".join(f"DNS:node-{number}.flotta.example" for number in range(40))  # a value with a long length
    replace(pair, authority.sign("many", many))
    tls = Tls(authority.files(pair, mutual=True))
    assert linked_tls(tls) is not None
    before = tls.content
    replace(pair, one_way)
    assert not tls.refresh()
    with pytest.raises(TlsError, match="must have clientAuth"):
        tls.refresh()
    assert tls.content is before


# --- servers and channels -------------------------------------------------------------------------------------------


class KvStore(kvstore_pb2_grpc.KVServiceServicer):
    async def Get(self, request: kvstore_pb2.KeyRequest, context: Any) -> kvstore_pb2.ValueResponse:
        return kvstore_pb2.ValueResponse(value=request.key)


async def serve(tls: Tls) -> GrpcServer:
    add = kvstore_pb2_grpc.add_KVServiceServicer_to_server
    services = [(add, KvStore(), "kvdb.kvstore.KVService")]
    server = build_server(services, listen="127.0.0.1:0", token="t", tls=tls)
    await server.start()
    return server


async def get(port: int, files: TlsFiles | None) -> bytes | str:
    """The value, or why there is none."""
    connection = channel(f"127.0.0.1:{port}", "t", tls=client_tls(files))
    try:
        stub = kvstore_pb2_grpc.KVServiceStub(connection.grpc)
        return (await stub.Get(kvstore_pb2.KeyRequest(key=b"k"), timeout=60, metadata=connection.metadata)).value
    except grpc.aio.AioRpcError as error:
        assert error.code() is grpc.StatusCode.UNAVAILABLE
        return (error.details() or "") + tls_hint(client_tls(files), error.details() or "")
    finally:
        await connection.close()


async def test_tls_port_serves_only_clients_that_trust_it(
    authority: Authority, untrusted_ca: Authority, pair: Pair
) -> None:
    server = await serve(Tls(authority.files(pair)))
    try:
        assert await get(server.port, authority.files(None)) == b"k"
        assert "CERTIFICATE_VERIFY_FAILED" in str(await get(server.port, untrusted_ca.files(None)))
        assert "tls_ca_file is not set" in str(await get(server.port, None))
    finally:
        await server.stop(0)


async def test_mutual_tls_refuses_missing_or_untrusted_certificates(
    authority: Authority, untrusted_ca: Authority, pair: Pair
) -> None:
    server = await serve(Tls(authority.files(pair, mutual=True)))
    client, imposter = authority.sign("client"), untrusted_ca.sign("client")
    try:
        assert await get(server.port, authority.files(client)) == b"k"
        assert "tls_cert_file is not set" in str(await get(server.port, authority.files(None)))
        mixed = TlsFiles(imposter.cert, imposter.key, None, authority.cert)
        assert "trust the CA that signed our tls_cert_file" in str(await get(server.port, mixed))
    finally:
        await server.stop(0)


async def test_expected_server_name_is_configurable(authority: Authority, pair: Pair) -> None:
    replace(pair, authority.sign("named", "DNS:kv.internal"))
    server = await serve(Tls(authority.files(pair)))
    try:
        assert await get(server.port, authority.files(None, server_name="kv.internal")) == b"k"
        assert isinstance(await get(server.port, authority.files(None)), str)
    finally:
        await server.stop(0)


async def test_new_connections_use_replaced_files_and_old_ones_survive(
    authority: Authority, untrusted_ca: Authority, pair: Pair, tmp_path: Path
) -> None:
    """A different CA: new connections must trust it, and existing ones are unaffected."""
    ca = tmp_path / "ca.pem"
    ca.write_bytes(authority.cert.read_bytes())
    files = TlsFiles(pair.cert, pair.key, ca, ca)
    tls = Tls(files)
    server = await serve(tls)
    connection = channel(f"127.0.0.1:{server.port}", "t", tls=tls)
    request = kvstore_pb2.KeyRequest(key=b"k")
    try:
        before = connection.grpc
        assert (await kvstore_pb2_grpc.KVServiceStub(before).Get(request, metadata=connection.metadata)).value == b"k"
        replace(pair, untrusted_ca.sign("server"))
        ca.write_bytes(untrusted_ca.cert.read_bytes())
        assert tls.refresh()
        assert (await kvstore_pb2_grpc.KVServiceStub(before).Get(request, metadata=connection.metadata)).value == b"k"
        assert connection.grpc is not before
        assert (
            await kvstore_pb2_grpc.KVServiceStub(connection.grpc).Get(request, metadata=connection.metadata)
        ).value == b"k"
        assert isinstance(await get(server.port, authority.files(authority.sign("client"))), str)
    finally:
        await connection.close()
        await server.stop(0)


async def test_http_over_tls_asks_for_certificates_and_follows_replacements(
    authority: Authority, untrusted_ca: Authority, pair: Pair
) -> None:
    tls = Tls(authority.files(pair, mutual=True))
    server = HttpServer(status_app(Metrics("tls"), lambda: (True, "")), "127.0.0.1:0", tls=tls)
    await server.start()
    client = authority.sign("client")

    async def livez(trusted: Authority, shown: Pair | None) -> int | str:
        context = client_ssl_context(trusted.cert.read_bytes())
        if shown is not None:
            context.load_cert_chain(shown.cert, shown.key)
        async with httpx.AsyncClient(verify=context) as http:
            try:
                return (await http.get(f"https://127.0.0.1:{server.port}/livez")).status_code
            except httpx.TransportError as error:
                return f"{type(error).__name__}: {error}"

    try:
        assert await livez(authority, client) == 200
        assert isinstance(await livez(authority, None), str)
        assert isinstance(await livez(authority, untrusted_ca.sign("client")), str)
        replace(pair, untrusted_ca.sign("server"))
        assert tls.refresh()
        assert isinstance(await livez(authority, client), str)
        assert await livez(untrusted_ca, client) == 200
    finally:
        await server.stop()


async def test_old_tls_session_cannot_bypass_certificate_checks(
    authority: Authority, untrusted_ca: Authority, pair: Pair, tmp_path: Path
) -> None:
    """A resumed session presents no certificate, so clients of a removed CA would still be accepted."""
    trusted = tmp_path / "trusted.pem"
    trusted.write_bytes(authority.cert.read_bytes() + untrusted_ca.cert.read_bytes())
    tls = Tls(TlsFiles(pair.cert, pair.key, trusted))
    server = HttpServer(status_app(Metrics("tls"), lambda: (True, "")), "127.0.0.1:0", tls=tls)
    await server.start()
    removed = untrusted_ca.sign("client")

    def livez(context: ssl.SSLContext, session: ssl.SSLSession | None) -> tuple[bytes, ssl.SSLSession | None]:
        with (
            socket.create_connection(("127.0.0.1", server.port), 30) as plain,
            context.wrap_socket(plain, server_hostname="localhost", session=session) as wrapped,
        ):
            wrapped.sendall(b"GET /livez HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
            answer = b"".join(iter(lambda: wrapped.recv(65_536), b""))
            return answer[:15], wrapped.session

    try:
        for version in (ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3):
            trusted.write_bytes(authority.cert.read_bytes() + untrusted_ca.cert.read_bytes())
            tls.refresh()
            context = client_ssl_context(authority.cert.read_bytes())
            context.minimum_version = context.maximum_version = version
            context.load_cert_chain(removed.cert, removed.key)
            answer, session = await asyncio.to_thread(livez, context, None)
            assert answer == b"HTTP/1.1 200 OK"
            trusted.write_bytes(authority.cert.read_bytes())
            assert tls.refresh()
            try:
                answer, _ = await asyncio.to_thread(livez, context, session)
            except OSError:
                answer = b""
            assert answer == b"", version
    finally:
        await server.stop()
