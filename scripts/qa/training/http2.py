"""A minimal HTTP/2 client (RFC 9113) for sessions. It accepts only the status 200, and decodes no other header."""

import struct
from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import IntEnum

from qa.launcher import Process

from . import hpack
from .cluster import TrainingError
from .driver import Client, next_turn

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
# The length and the type share the first word.
FRAME_HEADER = struct.Struct(">IBI")
END_STREAM = 0x1
ACK = 0x1
END_HEADERS = 0x4
CONNECTION_STREAM = 0
SETTINGS_INITIAL_WINDOW_SIZE = 4
DEFAULT_WINDOW_BYTES = 65_535
RECEIVE_WINDOW_BYTES = 1 << 30
# The HPACK index of `:status: 200`.
STATUS_OK = b"\x88"


class FrameType(IntEnum):
    DATA = 0
    HEADERS = 1
    RST_STREAM = 3
    SETTINGS = 4
    PING = 6
    GOAWAY = 7
    WINDOW_UPDATE = 8


def frame(kind: FrameType, flags: int, stream_id: int, payload: bytes) -> bytes:
    return FRAME_HEADER.pack(len(payload) << 8 | kind, flags, stream_id) + payload


@dataclass
class Stream:
    id: int
    request_line: str
    is_ok: bool = False
    is_closed: bool = False
    body: bytearray = field(default_factory=bytearray)


class Http2:
    """One connection. A request body must fit into a frame, and the responses into `RECEIVE_WINDOW_BYTES`."""

    def __init__(self, client: Client, node: Process | None = None) -> None:
        port = (node or client.node()).port()
        self.socket = client.connect(port, "h2")
        self.input = client.resources.enter_context(self.socket.makefile("rb"))
        self.scheme = "https" if client.cluster.configuration.secure else "http"
        self.authority = f"127.0.0.1:{port}"
        self.encoder = hpack.Encoder()
        self.streams: dict[int, Stream] = {}
        self.next_stream_id = 1
        self.send_window = DEFAULT_WINDOW_BYTES
        self.output = bytearray(PREFACE)
        settings = struct.pack(">HI", SETTINGS_INITIAL_WINDOW_SIZE, RECEIVE_WINDOW_BYTES)
        self.output += frame(FrameType.SETTINGS, 0, CONNECTION_STREAM, settings)
        self.output += frame(FrameType.WINDOW_UPDATE, 0, CONNECTION_STREAM, RECEIVE_WINDOW_BYTES.to_bytes(4))

    def open(self, method: str, path: str, headers: Mapping[str, str], flags: int = 0) -> Stream:
        stream = Stream(self.next_stream_id, f"{method} {path}")
        self.next_stream_id += 2
        self.streams[stream.id] = stream
        fields = {":method": method, ":scheme": self.scheme, ":path": path, ":authority": self.authority, **headers}
        self.output += frame(FrameType.HEADERS, END_HEADERS | flags, stream.id, self.encoder.encode(fields))
        return stream

    def write(self, stream: Stream, data: bytes, flags: int = 0) -> None:
        while len(data) > self.send_window:
            self.read_frame()
        self.send_window -= len(data)
        self.output += frame(FrameType.DATA, flags, stream.id, data)

    def request(self, method: str, path: str, headers: Mapping[str, str], body: bytes | None = None) -> Stream:
        """Buffers a request until the next call of `responses`."""
        if body is None:
            return self.open(method, path, headers, END_STREAM)
        stream = self.open(method, path, headers)
        self.write(stream, body, END_STREAM)
        return stream

    def flush(self) -> None:
        if self.output:
            self.socket.sendall(self.output)
            self.output.clear()

    async def responses(self, streams: list[Stream]) -> list[bytes]:
        """Sends the buffered requests, and returns the bodies of their responses."""
        self.flush()
        await next_turn()
        for stream in streams:
            while not stream.is_closed:
                self.read_frame()
            if not stream.is_ok:
                raise TrainingError(f"{stream.request_line} did not return 200: {bytes(stream.body[:500])!r}")
        return [bytes(stream.body) for stream in streams]

    def read_frame(self) -> None:
        self.flush()
        header = self.input.read(FRAME_HEADER.size)
        if len(header) < FRAME_HEADER.size:
            raise ConnectionError("the server closed the HTTP/2 connection")
        length_and_type, flags, stream_id = FRAME_HEADER.unpack(header)
        payload = self.input.read(length_and_type >> 8)
        match length_and_type & 0xFF:
            case FrameType.DATA:
                self.streams[stream_id].body += payload
                self.close_if_ended(stream_id, flags)
            case FrameType.HEADERS:
                self.streams[stream_id].is_ok |= payload.startswith(STATUS_OK)
                self.close_if_ended(stream_id, flags)
            case FrameType.WINDOW_UPDATE if stream_id == CONNECTION_STREAM:
                self.send_window += int.from_bytes(payload)
            case FrameType.SETTINGS if not flags & ACK:
                self.output += frame(FrameType.SETTINGS, ACK, CONNECTION_STREAM, b"")
            case FrameType.PING if not flags & ACK:
                self.output += frame(FrameType.PING, ACK, CONNECTION_STREAM, payload)
            case FrameType.RST_STREAM if stream_id in self.streams:
                raise TrainingError(f"the server reset {self.streams[stream_id].request_line}: {payload!r}")
            case FrameType.GOAWAY:
                raise TrainingError(f"the server sent GOAWAY: {payload!r}")

    def close_if_ended(self, stream_id: int, flags: int) -> None:
        if flags & END_STREAM:
            self.streams.pop(stream_id).is_closed = True
