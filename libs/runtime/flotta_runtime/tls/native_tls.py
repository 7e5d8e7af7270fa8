"""TLS settings for the native code. They follow the content in force (`Tls.refresh`)."""

from __future__ import annotations

from weakref import WeakKeyDictionary

import flotta_native

from flotta_runtime.errors import StartupError
from flotta_runtime.tls.link_certificates import is_signed_by_one_of, link_objection
from flotta_runtime.tls.process_tls import Tls, TlsContent

_clients: WeakKeyDictionary[Tls, flotta_native.ClientTls] = WeakKeyDictionary()


def server_tls(tls: Tls | None) -> flotta_native.ServerTls | None:
    """For a native port; None without TLS."""
    if tls is None or not tls.serves:
        return None
    content = tls.content
    try:
        made = flotta_native.ServerTls(content.cert, content.key, content.client_ca or None, optional=tls.is_optional)
    except ValueError as error:
        raise StartupError(f"tls_cert_file {tls.files.cert_file} cannot be used: {error}") from error

    def replace(new: TlsContent) -> None:
        made.replace(new.cert, new.key, new.client_ca or None)

    tls.on_change(replace)
    return made


def linked_tls(tls: Tls | None) -> flotta_native.ClientTls | None:
    """Like `client_tls`, for a process that also accepts links. Raises StartupError for a certificate that its peers
    would refuse, but does not check its dates, host or authority. Such a replacement is ignored later."""
    if tls is None or not tls.serves:
        return client_tls(tls)

    def check(content: TlsContent) -> None:
        reason = link_objection(content.cert, clients_are_asked=bool(content.client_ca))
        if not reason and content.ca:
            reason = flotta_native.chain_objection(content.cert, content.ca)
            if reason and not is_signed_by_one_of(content.cert, content.ca):
                reason = ""  # its peers may trust another authority
        if reason:
            raise ValueError(f"tls_cert_file {tls.files.cert_file} {reason}")

    try:
        check(tls.content)
    except ValueError as error:
        raise StartupError(str(error)) from error
    tls.on_change(check)
    return client_tls(tls)


def client_tls(tls: Tls | None) -> flotta_native.ClientTls | None:
    """For links to other processes; None without TLS. Always the same object for the same `tls`."""
    if tls is None or not tls.dials:
        return None
    found = _clients.get(tls)
    if found is None:
        content = tls.content
        try:
            found = flotta_native.ClientTls(
                content.ca, content.cert or None, content.key or None, tls.files.server_name
            )
        except ValueError as error:
            raise StartupError(f"tls_ca_file {tls.files.ca_file} cannot be used: {error}") from error
        made = _clients[tls] = found

        def replace(new: TlsContent) -> None:
            made.replace(new.ca, new.cert or None, new.key or None)

        tls.on_change(replace)
    return found
