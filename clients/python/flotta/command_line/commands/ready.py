"""`flotta ready`: asks one process for its /readyz. It sends no key or token."""

from __future__ import annotations

import http.client
import json
import time
from dataclasses import asdict, dataclass
from typing import Annotated
from urllib.parse import urlsplit

import click

from flotta import errors
from flotta._core.plain_text import printable
from flotta.command_line.commands.rows.keys import Json, Timeout
from flotta.command_line.config import EndpointError
from flotta.command_line.declarations import Argument, Option
from flotta.command_line.endpoints import parse_url
from flotta.command_line.http_target import HttpTarget, failure_reason
from flotta.command_line.support import Exit, duration_ms, explained, fail, find

POLL_S = 0.5
ANSWER_BYTES_MAX = 1 << 16
ADDRESS_HINT = (
    "name the HTTP port of a running process: its gRPC port + 10000 as in db1:18001, or the admin service's port; "
    "begin with https:// if that port uses TLS"
)


@dataclass(frozen=True, slots=True)
class Readiness:
    """A process's answer to /readyz."""

    ready: bool
    reason: str


def ready(
    address: Annotated[
        str, Argument(metavar="ADDRESS", help="HOST:PORT of the process's HTTP port, or https://HOST:PORT with TLS.")
    ],
    wait: Annotated[bool, Option("--wait", "-w", help="Wait until the process responds and is ready.")] = False,
    wait_max: Annotated[str, Option("--wait-max", metavar="TIME", help="Maximum time to wait, e.g. 30m.")] = "10m",
    timeout: Timeout = "5s",
    json_: Json = False,
) -> None:
    """Ask one process whether it is ready.

    Prints the answer of its readiness probe, with the reason. It needs no other process, and no key. A service's HTTP
    port is its gRPC port + 10000; the admin service has only one port.

    Exit codes: 0 if it is ready, 1 if it is not, 4 if it does not respond.

    Examples:
        flotta ready db1:18001 --wait
        flotta ready https://db1:8089
    """
    url = _url_of(address)
    tls = find().tls
    timeout_ms = duration_ms(timeout, "--timeout")
    wait_ms = duration_ms(wait_max, "--wait-max")
    until_s = time.monotonic() + (wait_ms / 1000 if wait else 0)
    with explained(ADDRESS_HINT):
        readiness = _poll(HttpTarget(url, timeout_ms, tls), until_s)
    text = f"{'ready' if readiness.ready else 'not ready'}: {readiness.reason}"
    print(json.dumps(asdict(readiness), indent=2) if json_ else printable(text))
    raise click.exceptions.Exit(Exit.OK if readiness.ready else Exit.NOT_FOUND)


def _url_of(address: str) -> str:
    try:
        url = parse_url(address if "://" in address else f"http://{address}", "ADDRESS")
    except EndpointError:
        fail(f"ADDRESS {address!r} is neither HOST:PORT nor https://HOST:PORT", Exit.USAGE, ADDRESS_HINT)
    if urlsplit(url).port is None:
        fail(f"ADDRESS {address!r} has no port", Exit.USAGE, ADDRESS_HINT)
    return url


def _poll(target: HttpTarget, until_s: float) -> Readiness:
    """Returns once the process is ready, or the last answer at the deadline."""
    while time.monotonic() < until_s:
        try:
            readiness = _probe(target)
        except errors.CertificateError:
            raise
        except errors.UnavailableError as error:  # it may be starting
            readiness = Readiness(False, str(error))
        if readiness.ready:
            return readiness
        time.sleep(POLL_S)
    return _probe(target)


def _probe(target: HttpTarget) -> Readiness:
    where = target.url.geturl()
    not_a_probe = f"the server at {where} has no readiness probe of Flotta"
    connection = target.connection()
    try:
        connection.request("GET", f"{target.url.path}/readyz")
        answer = connection.getresponse()
        content = answer.read(ANSWER_BYTES_MAX)
    except OSError as error:
        if certificate := target.certificate_problem(error):
            raise errors.CertificateError(f"{where} cannot be reached: {certificate}") from error
        raise errors.UnavailableError(f"no response from {where}: {failure_reason(error)}") from error
    except http.client.HTTPException:
        fail(not_a_probe, Exit.USAGE, ADDRESS_HINT)
    finally:
        connection.close()
    if answer.status == http.HTTPStatus.FORBIDDEN:
        fail(f"{where} refuses this host's address", Exit.USAGE, "see `allowed_ips` of the admin service")
    try:
        reason = str(json.loads(content)["reason"])
    except (ValueError, KeyError, TypeError):
        fail(f"{not_a_probe} (HTTP {answer.status})", Exit.USAGE, ADDRESS_HINT)
    return Readiness(answer.status == http.HTTPStatus.OK, reason)
