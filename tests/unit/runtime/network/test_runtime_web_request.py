"""Requests to external HTTP servers: limits on responses and on time."""

from __future__ import annotations

import ssl
from pathlib import Path

import pytest
from flotta_runtime.threads import run_in_daemon_thread
from flotta_runtime.web.client import fetch_url

from tests.harness.network.certificates import Authority
from tests.harness.network.web_answers import body, endless, web_answers

pytestmark = pytest.mark.slow

OK = b"HTTP/1.1 200 OK\r\n"


def test_request_sends_a_user_agent() -> None:
    with web_answers(body("found")) as server:
        assert fetch_url(server.url, limit_s=30, bytes_max=5, headers={"Accept": "text/plain"}) == b"found"
    assert "User-Agent: flotta/" in server.heads[0] and "Accept: text/plain" in server.heads[0]


@pytest.mark.parametrize(
    "answer",
    [
        endless(b"", b"", 30),
        endless(OK, b"X-More: 1\r\n", 0.02),
        endless(OK + b"Content-Length: 1000000\r\n\r\n", b".", 0.02),
        endless(OK + b"Transfer-Encoding: chunked\r\n\r\n", b"1\r\n.\r\n", 0.02),
        endless(OK + b"\r\n", b".", 0.02),
    ],
    ids=["silent", "head", "body", "chunks", "until closed"],
)
def test_trickling_response_times_out(answer) -> None:
    with (
        web_answers(answer) as server,
        pytest.raises(OSError, match=r"did not arrive within 0\.3 s|more than 100 headers"),
    ):
        fetch_url(server.url, limit_s=0.3, bytes_max=1 << 20)


def test_trickling_proxy_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    with web_answers(endless(OK, b"X-More: 1\r\n", 0.02)) as proxy:
        monkeypatch.setenv("https_proxy", proxy.url)
        monkeypatch.delenv("no_proxy", raising=False)
        monkeypatch.delenv("NO_PROXY", raising=False)
        with pytest.raises(TimeoutError, match=r"did not arrive within 2 s"):
            fetch_url("https://nobody.invalid/keys", limit_s=2, bytes_max=100)
    assert proxy.heads[0].startswith("CONNECT nobody.invalid:443 ")


def test_response_size_is_limited() -> None:
    with (
        web_answers(endless(OK + b"Transfer-Encoding: chunked\r\n\r\n", b"400\r\n" + b"." * 1024 + b"\r\n")) as server,
        pytest.raises(OSError, match="more than 5000 bytes"),
    ):
        fetch_url(server.url, limit_s=30, bytes_max=5_000)


@pytest.mark.parametrize("status", ["301 Moved", "302 Found", "303 See Other", "307 Temporary", "308 Permanent"])
def test_redirect_is_an_error_that_names_the_location(status: str) -> None:
    with (
        web_answers(body("elsewhere")) as other,
        web_answers(body("", status, f"Location: {other.url}")) as server,
        pytest.raises(OSError, match=f"redirects are not followed; it names '{other.url}'"),
    ):
        fetch_url(server.url, limit_s=30, bytes_max=100)
    assert len(server.heads) == 1 and not other.heads


@pytest.mark.parametrize("answer", [b"220 mail.example ESMTP\r\n", b"HTTP/1.1 403 Forbidden\r\n\r\n", b""])
def test_every_failure_is_an_os_error(answer: bytes) -> None:
    with web_answers(lambda connection, _: connection.sendall(answer)) as server, pytest.raises(OSError):
        fetch_url(server.url, limit_s=30, bytes_max=100)


def test_an_error_shows_no_part_of_the_url(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("no_proxy", "*")
    with pytest.raises(OSError, match="the URL has no valid host and port") as found:
        fetch_url("http://user:secret@localhost/keys", limit_s=2, bytes_max=100)
    assert "secret" not in f"{found.value}{found.value.__cause__}"


def test_a_server_with_tls_is_checked_and_bounded_as_well(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    authority = Authority(tmp_path)
    pair = authority.sign("server")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(pair.cert, pair.key)

    with web_answers(body("found"), tls=context) as server:
        with pytest.raises(OSError, match="certificate"):
            fetch_url(server.url, limit_s=30, bytes_max=100)
        monkeypatch.setenv("SSL_CERT_FILE", str(authority.cert))
        assert fetch_url(server.url, limit_s=30, bytes_max=100) == b"found"
        server.answer = endless(OK + b"\r\n", b".", 0.02)
        with pytest.raises(OSError, match="did not arrive within"):
            fetch_url(server.url, limit_s=0.3, bytes_max=1 << 20)


async def test_error_in_the_thread_reaches_the_caller() -> None:
    with web_answers(body("", "403 Forbidden")) as server, pytest.raises(OSError, match="403"):
        await run_in_daemon_thread(lambda: fetch_url(server.url, limit_s=30, bytes_max=1))
