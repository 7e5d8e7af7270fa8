"""Serves requests that offer a protocol upgrade as ordinary requests. Java's client and `curl --http2` offer HTTP/2
(`h2c`).

A server may ignore such an offer (RFC 9110, section 7.8). httptools stops at the head of a request with one, and
uvicorn then serves it without its body. Here the head is parsed again without the offer, followed by the body.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import httptools

if TYPE_CHECKING:
    from uvicorn.protocols.http.httptools_impl import HttpToolsProtocol

_OFFER = frozenset((b"upgrade", b"http2-settings"))


class PlainParser:
    """httptools' parser for `receiver`. The receiver must ignore a message while `is_offer`, because the parser repeats
    it."""

    def __init__(self, receiver: HttpToolsProtocol) -> None:
        self._receiver = receiver
        self._begin()

    def _begin(self) -> None:
        self._parser = httptools.HttpRequestParser(self._receiver)
        self._parser.set_dangerous_leniencies(lenient_data_after_close=True)  # as uvicorn does

    def __getattr__(self, name: str) -> Any:
        return getattr(self._parser, name)

    @property
    def is_offer(self) -> bool:
        """Whether the current request offers an upgrade. `CONNECT` is no offer."""
        return self._parser.should_upgrade() and self._parser.get_method() != b"CONNECT"

    def feed_data(self, data: bytes) -> None:
        """Raises HttpParserError for bytes that are not HTTP, and HttpParserUpgrade for `CONNECT`."""
        while True:
            try:
                self._parser.feed_data(data)
            except httptools.HttpParserUpgrade as offer:
                if not self.is_offer:
                    raise
                data = self._head() + data[offer.args[0] :]
                self._begin()
            else:
                return

    def _head(self) -> bytes:
        """The head of the current request, without the offer."""
        method = self._parser.get_method()
        version = self._parser.get_http_version().encode()
        lines = [b"%s %s HTTP/%s" % (method, self._receiver.url, version)]
        for name, value in self._receiver.headers:
            if name == b"connection":
                value = b", ".join(word for word in map(bytes.strip, value.split(b",")) if word.lower() not in _OFFER)
            if name not in _OFFER and (value or name != b"connection"):
                lines.append(b"%s: %s" % (name, value))
        return b"\r\n".join([*lines, b"", b""])
