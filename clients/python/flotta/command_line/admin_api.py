"""The command line's HTTP client for the admin service.

Invariants: a call sends its request at most once. Every status except 200 becomes an SDK error.
Here UnavailableError may have the effect UNKNOWN, but the request may be retried.
"""

from __future__ import annotations

import http.client
import json
import sys
from collections.abc import Mapping
from typing import Any, NoReturn
from urllib.parse import quote, urlencode

from flotta_cluster.error_info import Effect
from flotta_runtime.config.texts import header_value
from flotta_runtime.tls.process_tls import TlsFiles

from flotta import errors
from flotta._core import plaintext
from flotta._sync.primitives import run_all
from flotta.command_line.http_target import HttpTarget, failure_reason
from flotta.transport.server_releases import why_unsupported

ANSWER_BYTES_MAX = 64 << 20
_LIVENESS = ("livez",)


_ERRORS: dict[int, type[errors.FlottaError]] = {
    404: errors.NotFoundError,
    409: errors.AlreadyExistsError,
    412: errors.PreconditionFailedError,
    413: errors.PayloadTooLargeError,
    429: errors.RateLimitedError,
    503: errors.UnavailableError,
    504: errors.OutcomeUnknownError,
}
_PLAINTEXT_REMEDIES = (
    "begin the admin service's URL with https://, or on a trusted network set allow_plaintext = true in the config "
    f"file, or {plaintext.PLAINTEXT_VARIABLE}=true"
)


class AdminApi:
    """The command line's HTTP client for the admin service."""

    def __init__(
        self, url: str, key: str, timeout_ms: int, tls: TlsFiles, token: str = "", *, allow_plaintext: bool = False
    ) -> None:
        """Create the client. The `token` of a credential is used if there is no key."""
        try:
            self._key = header_value(key)
        except ValueError as error:
            raise errors.InvalidArgumentError(f"the admin key cannot be sent: {error}") from error
        self._token = token
        self._target = HttpTarget(url, timeout_ms, tls)
        if (self._key or token) and self._target.url.scheme == "http" and not allow_plaintext:
            secret = "the admin key" if self._key else "the token"
            plaintext.require_loopback(secret, [self._target.url.hostname or ""], _PLAINTEXT_REMEDIES)
        self.begun: int | None = None
        """The id of the operation that the last request began, if the answer had it only in a header."""
        self.answered = False
        """Whether the service itself answered the last request."""

    def get(self, *path: str, **query: str | int) -> Any:
        """The answer to GET. The parts of the path are given one by one."""
        return self._call("GET", path, query, None)

    def post(self, *path: str, body: object = None, text: str | None = None) -> Any:
        """The answer to POST, with a JSON body, a text, or neither."""
        sent = b"" if body is None else json.dumps(body).encode()
        if text is not None:
            sent = text.encode()
        return self._call("POST", path, {}, sent, "text/plain" if text is not None else "application/json")

    def delete(self, *path: str) -> Any:
        return self._call("DELETE", path, {}, None)

    def _call(self, *request: Any) -> Any:
        if sys.platform == "win32":  # Ctrl-C does not end a socket call there, so this thread only waits for another
            return run_all([lambda: None, lambda: self._request(*request)])[1]
        return self._request(*request)

    def _request(
        self, method: str, path: tuple[str, ...], query: Mapping[str, str | int], body: bytes | None, kind: str = ""
    ) -> Any:
        target = (
            self._target.url.path
            + "/"
            + "/".join(quote(part, safe="") for part in path)
            + (f"?{urlencode(query)}" if query else "")
        )
        headers = {"X-Admin-Api-Key": self._key} if self._key else {}
        if self._token and not self._key:
            headers["Authorization"] = f"Bearer {self._token}"
        if body:
            headers["Content-Type"] = kind
        connection = self._target.connection()
        self.answered = False
        where = self._target.url.geturl()
        try:
            connection.connect()
        except (OSError, http.client.HTTPException) as error:
            if certificate := self._target.certificate_problem(error):
                raise errors.CertificateError(f"the admin service cannot be reached: {certificate}") from error
            raise errors.UnavailableError(
                f"the admin service cannot be reached at {where}: {failure_reason(error)}"
            ) from error
        try:
            connection.request(method, target, body, headers)
            answer = connection.getresponse()
            status = answer.status
            content = answer.read(ANSWER_BYTES_MAX)
            number = answer.getheader("X-Operation-Id", "")
            self.begun = int(number) if number.isdecimal() else None
        except (OSError, http.client.HTTPException) as error:
            certificate = self._target.certificate_problem(error)
            error_type: type[errors.FlottaError] = errors.CertificateError if certificate else errors.UnavailableError
            if method != "GET":
                error_type = errors.OutcomeUnknownError
            reason = certificate or failure_reason(error)
            raise error_type(f"no response from the admin service at {where}: {reason}") from error
        finally:
            connection.close()
        try:
            parsed = json.loads(content)
        except ValueError as error:
            if status == 429:  # as KvDB answers it
                raise errors.RateLimitedError("the admin service is rate limiting this address") from error
            if status >= 500:  # the service itself answers with JSON
                error_type = errors.UnavailableError if method == "GET" else errors.OutcomeUnknownError
                text = f"a proxy at {where} got no response from the admin service (HTTP {status})"
                raise error_type(text) from error
            raise errors.InternalError(
                f"the server at {where} is not the admin service: no JSON (HTTP {status})"
            ) from error
        if status in (400, 404) and path != _LIVENESS:
            self._check_release()
        self.answered = True
        if status != 200:
            _raise(status, parsed, self._key or self._token, reads=method == "GET")
        return parsed

    def _check_release(self) -> None:
        """A release that is too old refuses the routes and fields that it lacks, but does not name that cause."""
        try:
            probe = self._request("GET", _LIVENESS, {}, None)
        except errors.FlottaError:
            return  # the caller reports the refusal itself
        if isinstance(probe, dict) and (problem := why_unsupported(str(probe.get("release")))):
            where = self._target.url.geturl()
            raise errors.UpgradeRequiredError(f"the admin service at {where} cannot be used: {problem}")


def _raise(status: int, answer: Any, key: str, *, reads: bool) -> NoReturn:
    """Raise the error that the answer means. `reads`: the request changed nothing, so its outcome cannot be in
    doubt."""
    body = answer if isinstance(answer, dict) else {}
    if status == 401:
        reason = "the admin service rejected this key or token" if key else "the admin service requires a key"
        raise errors.NotAllowedError(reason)
    if status == 403 and str(body.get("error", "")).startswith("credential_"):
        raise errors.NotAllowedError(f"the admin service says: {str(body['error']).replace('_', ' ')}")
    if status == 403:
        raise errors.NotAllowedError("the admin service does not allow this host's address (see its allowed_ips)")
    message = str(body.get("message") or f"the admin service returned HTTP {status}")
    kind = _ERRORS.get(status, errors.InvalidArgumentError if 400 <= status < 500 else errors.InternalError)
    if reads and kind is errors.OutcomeUnknownError:
        kind = errors.UnavailableError
    error = kind(message, shard_id=str(body.get("shard_id") or ""), reason=str(body.get("reason") or ""))
    if body.get("effect") in tuple(Effect):
        error.effect = Effect(body["effect"])
    elif status >= 500 and not reads:  # as from a proxy
        error.effect = Effect.UNKNOWN
    raise error
