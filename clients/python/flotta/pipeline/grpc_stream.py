"""One HTTP/2 connection with one gRPC call on it, which streams messages in both directions. Pure.

Bytes from the server go in, bytes for the server come out. `ended` tells how the call has ended.
"""

from __future__ import annotations

from urllib.parse import unquote

from flotta_cluster.request_limits import MESSAGE_BYTES_MAX
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.events import (
    ConnectionTerminated,
    Event,
    RemoteSettingsChanged,
    ResponseReceived,
    StreamEnded,
    StreamReset,
    TrailersReceived,
)
from h2.exceptions import ProtocolError
from h2.settings import SettingCodes, Settings
from hyperframe.frame import Frame, GoAwayFrame

from flotta.pipeline.data_frames import DATA, HEADER_BYTES, INITIAL_WINDOW_BYTES, WINDOW_UPDATE, DataFrames
from flotta.pipeline.failures import PipelineRpcError, lost, refused

_WINDOW_BYTES = 4 << 20
_FRAME_BYTES_MAX = 1 << 20
_PREFIX_BYTES = 5  # before each gRPC message: whether it is compressed, and its length
_PING = b"flotta??"
Headers = tuple[tuple[str, str], ...]


class GrpcStream:
    def __init__(self, authority: str, path: str, *, is_secure: bool, metadata: Headers) -> None:
        self.ended: PipelineRpcError | None = None
        self.is_leaving = False  # the server will close the connection; until `ended` it still answers open requests
        self.has_bytes = True  # whether `to_send` has bytes
        self._unsent = b""  # the part of a message for which there is no window yet
        self._frames = b""  # to be sent after the bytes of `_connection`
        self._inbox = bytearray()  # an incomplete frame
        self._received = bytearray()  # an incomplete message
        self._connection = _Connection(H2Configuration())
        values = {
            SettingCodes.ENABLE_PUSH: 0,
            SettingCodes.INITIAL_WINDOW_SIZE: _WINDOW_BYTES,
            SettingCodes.MAX_FRAME_SIZE: _FRAME_BYTES_MAX,
        }
        self._connection.local_settings = Settings(client=True, initial_values=values)
        self._connection.max_inbound_frame_size = _FRAME_BYTES_MAX
        self._connection.initiate_connection()
        self._connection.increment_flow_control_window(_WINDOW_BYTES - INITIAL_WINDOW_BYTES)
        self._id = self._connection.get_next_available_stream_id()
        self._data = DataFrames(self._id, _WINDOW_BYTES)
        headers = (
            (":method", "POST"),
            (":scheme", "https" if is_secure else "http"),
            (":authority", authority),
            (":path", path),
            ("te", "trailers"),
            ("content-type", "application/grpc"),
            ("user-agent", "flotta"),
        )
        self._connection.send_headers(self._id, (*headers, *metadata))

    @property
    def is_blocked(self) -> bool:
        """Whether a part of the last message still waits for the server's window."""
        return bool(self._unsent)

    def write(self, message: bytes) -> None:
        """Send a message as soon as the server's window allows. Not to be called while the stream is blocked."""
        self._unsent = b"\0%b%b" % (len(message).to_bytes(4, "big"), message)
        self._push()

    def ping(self) -> None:
        """Send a ping, which the server must answer."""
        self._connection.ping(_PING)
        self.has_bytes = True

    def to_send(self) -> bytes:
        if not self.has_bytes:
            return b""
        self.has_bytes = False
        frames, self._frames = self._frames, b""
        return self._connection.data_to_send() + frames

    def receive(self, data: bytes) -> list[bytes]:
        """The messages that these bytes complete."""
        messages: list[bytes] = []
        try:
            if self._inbox or len(data) != _frame_bytes(data, 0):
                self._inbox += data
                self._take_frames(messages)
            else:
                self._take(data, messages)  # the usual case: one complete frame
            if frames := self._data.acknowledgement():
                self._frames += frames
                self.has_bytes = True
            if self._data.has_ended:
                self.ended = self.ended or lost("the server ended the stream")
        except ProtocolError as error:
            self.has_bytes = True
            self.ended = self.ended or lost(f"the server broke the rules of HTTP/2: {error}")
        if self._unsent and self.ended is None:
            self._push()
        return messages

    def _take_frames(self, messages: list[bytes]) -> None:
        inbox, begin = self._inbox, 0
        while len(inbox) - begin >= HEADER_BYTES:
            end = begin + _frame_bytes(inbox, begin)
            if len(inbox) < end:
                break
            self._take(bytes(inbox[begin:end]), messages)
            begin = end
        del inbox[:begin]

    def _take(self, frame: bytes, messages: list[bytes]) -> None:
        kind = frame[3]
        if kind == DATA:
            self._cut(self._data.read(frame), messages)
        elif kind == WINDOW_UPDATE:
            self._data.take_window_update(frame)
        else:
            self.has_bytes = True  # many frames are answered, such as pings
            for event in self._connection.receive_data(frame):
                self._see(event)

    def _push(self) -> None:
        frames, self._unsent = self._data.cut(self._unsent)
        if frames:
            self._frames += frames
            self.has_bytes = True

    def _cut(self, data: bytes, messages: list[bytes]) -> None:
        """Add the messages that end in `data`, and keep the rest."""
        if not self._received and data[:1] == b"\0" and len(data) == _PREFIX_BYTES + int.from_bytes(data[1:5], "big"):
            messages.append(data[_PREFIX_BYTES:])  # the usual case: one complete message
            return
        self._received += data
        received, begin = self._received, 0
        while len(received) - begin >= _PREFIX_BYTES:
            body = begin + _PREFIX_BYTES
            size = int.from_bytes(received[begin + 1 : body], "big")
            if received[begin] or size > MESSAGE_BYTES_MAX:
                raise ProtocolError(f"a message of {size} bytes, or a compressed one")
            if len(received) < body + size:
                break
            messages.append(bytes(received[body : body + size]))
            begin = body + size
        del received[:begin]

    def _see(self, event: Event) -> None:
        if isinstance(event, RemoteSettingsChanged):
            for name, setting in event.changed_settings.items():
                if name == SettingCodes.INITIAL_WINDOW_SIZE:
                    self._data.set_initial_window(setting.new_value)
                elif name == SettingCodes.MAX_FRAME_SIZE:
                    self._data.frame_bytes_max = setting.new_value
        elif isinstance(event, ConnectionTerminated):
            self.is_leaving = True
            if event.error_code or (event.last_stream_id or 0) < self._id:
                self.ended = self.ended or lost(f"the server ended the connection: {event.error_code!s}")
        elif isinstance(event, ResponseReceived | TrailersReceived):
            headers = {_text(name): _text(value) for name, value in event.headers or ()}
            if "grpc-status" in headers:
                code = headers["grpc-status"]
                number = int(code) if code.isascii() and code.isdecimal() else -1
                self.ended = refused(number, unquote(headers.get("grpc-message", "")))
            elif headers.get(":status", "200") != "200":
                self.ended = lost(f"the server answered with the HTTP status {headers[':status']}")
        elif isinstance(event, StreamEnded | StreamReset):
            self.ended = self.ended or lost("the server ended the stream")


def _frame_bytes(data: bytes | bytearray, begin: int) -> int:
    size = int.from_bytes(data[begin : begin + 3], "big")
    if size > _FRAME_BYTES_MAX:
        raise ProtocolError(f"a frame of {size} bytes")
    return HEADER_BYTES + size


class _Connection(H2Connection):
    """An HTTP/2 connection that survives GOAWAY: h2 closes it then, although a server that stops in order still answers
    open requests."""

    def _receive_goaway_frame(self, frame: GoAwayFrame) -> tuple[list[Frame], list[Event]]:
        event = ConnectionTerminated()
        event.error_code, event.last_stream_id = frame.error_code, frame.last_stream_id
        return [], [event]


def _text(value: bytes | str) -> str:
    return value if isinstance(value, str) else value.decode("utf-8", "replace")
