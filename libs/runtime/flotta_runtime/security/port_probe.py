"""Finds out whether a gRPC port that cannot be used is down, or runs with other TLS settings than ours.

The errors of gRPC libraries do not distinguish these, so the probe makes connections of its own. It sends the HTTP/2
preface, and no request or token.
"""

from __future__ import annotations

import socket
import ssl
from typing import Final, NamedTuple

from flotta_cluster.health.connection_failures import Stage, describe_resolution
from flotta_cluster.health.processes import NO_ANSWER, OTHER_TLS, UNREACHABLE, UNRESOLVED, Diagnosis

from flotta_runtime import library_errors
from flotta_runtime.security.connection_probe import PREFACE, SETTINGS, certificate_refusal, probe_connection
from flotta_runtime.tls.certificate_problems import LOOK_S, certificate_problem, presented_certificate
from flotta_runtime.tls.process_tls import Tls

PROBE_S: Final = 0.5  # for each stage; short, because the caller has waited for its call already


class PortProbe(NamedTuple):
    """The result of probing a gRPC port: whether it answers, and whether its TLS differs from ours."""

    answers: bool = False  # with our TLS settings, or with others
    mismatch: str = ""  # such as `answers without TLS`; empty if the settings fit, or nothing answers
    refuses_us: bool = False  # we trust the port, but it ends the connection


def diagnose(tls: Tls | None, address: str, details: str, state: str = UNREACHABLE) -> Diagnosis:
    """Why a call failed with these `details`. `state`: UNREACHABLE or NO_ANSWER. May block for some seconds."""
    if state == NO_ANSWER:
        return Diagnosis(state, failure=probe_connection(tls, address, PROBE_S))
    if library_errors.is_unresolved(details):
        return Diagnosis(UNRESOLVED)
    if tls is not None and (certificate := certificate_problem(tls, address, details)):
        return Diagnosis(UNREACHABLE, certificate)
    failure = probe_connection(tls, address, PROBE_S)
    if failure is not None and failure.has_connected and (mismatch := probe_port(tls, address).mismatch):
        resolution = describe_resolution(address, failure.resolved)
        stranger = failure if failure.stage is Stage.OTHER_CLUSTER else None
        return Diagnosis(OTHER_TLS, f"{mismatch}; {resolution}" if resolution else mismatch, stranger)
    return Diagnosis(UNREACHABLE, failure=failure)


def probe_port(tls: Tls | None, address: str) -> PortProbe:
    """May block for some seconds."""
    host, _, port = address.rpartition(":")
    if not port.isdecimal() or "/" in host:  # a target of gRPC, such as unix:/path
        return PortProbe()
    place = host.strip("[]"), int(port)
    try:
        if tls is not None and tls.dials:
            return _probe_with_tls(tls, place)
        if _answers_plaintext(place):
            return PortProbe(True)
    except (OSError, ValueError, OverflowError):  # no connection, no answer in time, or no valid address
        return PortProbe()
    return PortProbe() if presented_certificate(address) is None else PortProbe(True, "answers only with TLS")


def _probe_with_tls(tls: Tls, place: tuple[str, int]) -> PortProbe:
    name = (tls.files.server_name or place[0]).removesuffix(".")
    try:
        with (
            socket.create_connection(place, LOOK_S) as plain,
            tls.client_context().wrap_socket(plain, server_hostname=name) as secured,
        ):
            # With TLS 1.3 a server refuses our certificate only after the handshake, perhaps without an alert.
            return PortProbe(True) if _greets(secured) else PortProbe(True, _refusal(tls), refuses_us=True)
    except ssl.SSLCertVerificationError as error:
        return PortProbe(True, f"answers with a certificate that is not trusted here ({certificate_refusal(error)})")
    except (ssl.SSLError, ConnectionResetError, ConnectionAbortedError) as error:
        if library_errors.is_tls_alert(str(error)):
            mismatch = f"answers, but refuses the TLS handshake ({getattr(error, 'reason', error)})"
            return PortProbe(True, mismatch, refuses_us=True)
    return PortProbe(True, "answers without TLS") if _answers_plaintext(place) else PortProbe()


def _refusal(tls: Tls) -> str:
    return f"answers, but {'does not accept our' if tls.content.cert else 'requires a'} client certificate"


def _answers_plaintext(place: tuple[str, int]) -> bool:
    with socket.create_connection(place, LOOK_S) as plain:
        return _greets(plain)


def _greets(connection: socket.socket) -> bool:
    """Whether an HTTP/2 server answers. Raises TimeoutError if the other side stays silent."""
    try:
        connection.sendall(PREFACE)
        with connection.makefile("rb") as stream:
            return stream.read(4)[3:] == SETTINGS
    except (ssl.SSLError, ConnectionError):
        return False
