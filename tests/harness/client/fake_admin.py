"""An admin service whose answers a test chooses. It keeps the requests that it gets."""

from __future__ import annotations

import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import TracebackType
from typing import Any, Self

from flotta_cluster.features import FLOOR_RELEASE

KEY = "an-admin-key"


class FakeAdmin:
    """`answers` maps "METHOD /path" to bodies, or to (status, body); a list is consumed, its last entry stays."""

    def __init__(self) -> None:
        self.release = FLOOR_RELEASE
        self.answers: dict[str, Any] = {}
        self.operations: dict[str, int] = {}  # "METHOD /path" to the operation whose number is in a header
        self.asked: list[tuple[str, str, str]] = []  # method, target, body
        self._server = ThreadingHTTPServer(("127.0.0.1", 0), self._handler())
        self._thread = threading.Thread(target=self._server.serve_forever, args=(0.005,), daemon=True)

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self._server.server_port}"

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._server.shutdown()
        self._thread.join(10)
        self._server.server_close()

    def answer(self, method: str, target: str, body: str, key: str | None) -> tuple[int, Any]:
        path = target.partition("?")[0]
        if key != KEY:
            return 401, {"error": "invalid_api_key", "path": path}
        if path == "/livez":
            return 200, {"status": "ok", "release": self.release}
        self.asked.append((method, target, body))
        response = self.answers.get(f"{method} {path}", (404, {"error": "NOT_FOUND", "message": f"Not found: {path}"}))
        if isinstance(response, list):
            response = response.pop(0) if len(response) > 1 else response[0]
        return response if isinstance(response, tuple) else (200, response)

    def _handler(self) -> type[BaseHTTPRequestHandler]:
        admin = self

        class Handler(BaseHTTPRequestHandler):
            def _serve(self) -> None:
                body = self.rfile.read(int(self.headers.get("Content-Length") or 0)).decode()
                status, answer = admin.answer(self.command, self.path, body, self.headers.get("X-Admin-Api-Key"))
                content = answer if isinstance(answer, bytes) else json.dumps(answer).encode()
                self.send_response(status)
                self.send_header("Content-Length", str(len(content)))
                if number := admin.operations.get(f"{self.command} {self.path}"):
                    self.send_header("X-Operation-Id", str(number))
                self.end_headers()
                self.wfile.write(content)

            do_GET = do_POST = do_DELETE = _serve

            def log_message(self, *arguments: object) -> None: ...

        return Handler
