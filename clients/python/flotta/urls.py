"""Parses `flotta://TOKEN@a:7000,b:7000/table?timeout_ms=500`, and `flottas://…?ca=ca.pem` for TLS.

Invariant: no error message contains the token, even if the URL is malformed.
"""

from __future__ import annotations

import os
import re
import sys
from typing import NamedTuple
from urllib.parse import unquote

from flotta_runtime.tls.tls_files import WINDOWS_ROOTS, TlsFiles

from flotta.errors import InvalidArgumentError

URL_VARIABLE = "FLOTTA_URL"
_TLS_OPTIONS = {"ca": "ca_file", "cert": "cert_file", "key": "key_file", "server_name": "server_name"}
_OPTIONS = (*_TLS_OPTIONS, "timeout_ms", "allow_plaintext")
# The token reaches to the last `@` before the options, so that one with a `/` is not taken for a host and a path.
# It may stand as a password, `:TOKEN@`, which tools such as Celery mask in their reports.
_URL = re.compile(
    r"(?P<origin>(?P<scheme>[^:@]*)://(?::?(?P<token>[^?]*)@)?(?P<hosts>[^/?]*))/?(?P<path>[^?]*)(?P<query>.*)"
)


class Url(NamedTuple):
    """The parts of a `flotta://` URL. Parts that the URL lacks are None, or empty."""

    hosts: str = ""
    token: str | None = None
    table: str = ""
    tls: TlsFiles | None = None
    timeout_ms: int | None = None
    allow_plaintext: bool = False


def is_url(address: object) -> bool:
    """False for plain addresses, which may also begin with `flotta://`."""
    if not isinstance(address, str) or address.startswith("unix:"):
        return False
    text = address.strip().lower()
    has_path = text.startswith("flotta://") and "/" in text.replace("flotta://", "").rstrip("/")
    return text.startswith("flottas:") or "@" in text or "?" in text or "%40" in text or has_path


def split_url(url: str) -> tuple[str, str]:
    """Split a URL into the part to pass to `Client` and the table name in its path, which is empty if there is no
    path."""
    table = parse_url(url).table
    parts = _parts(url)
    return parts["origin"] + parts["query"], table


def client_url(text: str) -> Url:
    if (url := parse_url(text)).table:
        raise InvalidArgumentError("the URL has a path; a client takes none, and names a table in its calls")
    return url


def parse_url(url: str) -> Url:
    parts = _parts(url)
    options: dict[str, str] = {}
    for option in filter(None, parts["query"][1:].split("&")):
        name, _, value = option.partition("=")
        if name not in _OPTIONS:  # it may be a part of a token with a `?`
            shown = f" {name!r}" if "@" not in parts["query"] and re.fullmatch(r"[a-z_]{1,20}", name) else ""
            raise InvalidArgumentError(f"the URL has an unknown option{shown}; valid options are {', '.join(_OPTIONS)}")
        if not value or name in options:
            raise InvalidArgumentError(f"the URL's option {name} must have exactly one value")
        options[name] = unquote(value)
    timeout = options.pop("timeout_ms", None)
    if timeout is not None and not (re.fullmatch(r"[0-9]{1,12}", timeout) and int(timeout)):
        raise InvalidArgumentError("the URL's option timeout_ms must be a whole number above 0")
    plaintext = options.pop("allow_plaintext", None)
    if plaintext not in (None, "true"):
        raise InvalidArgumentError("the URL's option allow_plaintext must be true, or omitted")
    if re.search("[,@]|://", parts["token"] or "") or "%40" in parts["hosts"]:
        raise InvalidArgumentError(
            "the URL's token must appear once, on its own, followed by one `@` and then the hosts"
        )
    if not parts["hosts"]:
        raise InvalidArgumentError("the URL has no host")
    tls = None
    if parts["scheme"].lower() == "flottas":
        options["ca"] = options.get("ca") or _system_ca()
        tls = TlsFiles(**{_TLS_OPTIONS[name]: value for name, value in options.items()})
    elif options:
        raise InvalidArgumentError(f"the URL's option {next(iter(options))} needs TLS: begin it with flottas://")
    token = None if parts["token"] is None else unquote(parts["token"])
    table = unquote(parts["path"].rstrip("/"))
    return Url(parts["hosts"], token, table, tls, int(timeout) if timeout else None, plaintext is not None)


def _parts(url: object) -> re.Match[str]:
    parts = _URL.fullmatch(url.strip()) if isinstance(url, str) else None
    if parts is None or parts["scheme"].lower() not in ("flotta", "flottas"):
        raise InvalidArgumentError("the URL's scheme is wrong; begin it with flotta://, or with flottas:// for TLS")
    return parts


def _system_ca() -> str:
    import ssl

    paths = ssl.get_default_verify_paths()
    if paths.openssl_cafile_env not in os.environ and paths.openssl_capath_env not in os.environ:
        if sys.platform == "win32":
            return WINDOWS_ROOTS
        if sys.platform == "darwin":
            return paths.cafile or "/etc/ssl/cert.pem"  # Python from python.org comes without CAs
    if (path := paths.cafile or paths.capath) is None:
        raise InvalidArgumentError("the URL needs the option ca, since this system has no trusted CAs")
    return path
