"""A gRPC client for sessions, and the protobuf encoding of its requests."""

import struct

from qa.launcher import Process

from .cluster import TrainingError
from .driver import Client
from .http2 import Http2, Stream

MESSAGE_HEADER = struct.Struct(">?I")
VARINT = 0
LENGTH_DELIMITED = 2


def varint(number: int) -> bytes:
    encoded = bytearray()
    while number > 0x7F:
        encoded.append(number & 0x7F | 0x80)
        number >>= 7
    encoded.append(number)
    return bytes(encoded)


def field(number: int, value: int | bytes) -> bytes:
    if isinstance(value, int):
        return varint(number << 3 | VARINT) + varint(value)
    return varint(number << 3 | LENGTH_DELIMITED) + varint(len(value)) + value


def framed(message: bytes) -> bytes:
    is_compressed = False
    return MESSAGE_HEADER.pack(is_compressed, len(message)) + message


class Grpc:
    """A call counts as successful if it returns a message, because a failed call returns only trailers."""

    def __init__(self, client: Client, node: Process | None = None) -> None:
        self.http = Http2(client, node)
        self.headers = {"content-type": "application/grpc", "user-agent": "grpc-go/1.71.1", "te": "trailers"}
        if client.index % 2 == 0:
            self.headers["grpc-timeout"] = "59999871u"
        if client.cluster.token:
            self.headers["authorization"] = f"Bearer {client.cluster.token}"

    async def call(self, method: str, *requests: bytes) -> list[bytes]:
        """Makes one unary call for each request. The calls are concurrent."""
        streams = [self.http.request("POST", method, self.headers, framed(request)) for request in requests]
        bodies = await self.http.responses(streams)
        if not all(bodies):
            raise TrainingError(f"{method} returned an error status")
        return [body[MESSAGE_HEADER.size :] for body in bodies]

    def open(self, method: str) -> Stream:
        """Starts a bidirectional streaming call."""
        return self.http.open("POST", method, self.headers)

    def send(self, stream: Stream, message: bytes) -> None:
        self.http.write(stream, framed(message))
        self.http.flush()

    def receive(self, stream: Stream) -> bytes:
        _is_compressed, size = MESSAGE_HEADER.unpack(self.read(stream, MESSAGE_HEADER.size))
        return self.read(stream, size)

    def read(self, stream: Stream, size: int) -> bytes:
        while len(stream.body) < size:
            if stream.is_closed:
                raise TrainingError(f"the server ended the call {stream.request_line}")
            self.http.read_frame()
        data = bytes(stream.body[:size])
        del stream.body[:size]
        return data
