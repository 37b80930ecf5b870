"""A blocking client of AMQP 0-9-1 with one channel, which confirms its publishes."""

import socket
import struct
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from enum import Enum, IntEnum
from typing import Any

from qa.servers import TIMEOUT_SECONDS

# Maps each byte to one character, so that JSON can hold binary bodies and properties.
ENCODING = "latin-1"
FRAME_HEADER = struct.Struct(">BHI")
FRAME_END = b"\xce"
FRAME_MAX = 131_072
BASIC_CLASS = 60
RESERVED_SHORT = bytes(2)
CONNECTION_CHANNEL = 0
CHANNEL = 1


class AmqpError(Exception):
    """The server has closed the channel or the connection, or has not stored a message."""


class FrameType(IntEnum):
    METHOD = 1
    HEADER = 2
    BODY = 3


class Method(Enum):
    """The class and the number of each method."""

    CONNECTION_START = (10, 10)
    CONNECTION_START_OK = (10, 11)
    CONNECTION_TUNE = (10, 30)
    CONNECTION_TUNE_OK = (10, 31)
    CONNECTION_OPEN = (10, 40)
    CONNECTION_CLOSE = (10, 50)
    CHANNEL_OPEN = (20, 10)
    CHANNEL_CLOSE = (20, 40)
    EXCHANGE_DECLARE = (40, 10)
    EXCHANGE_BIND = (40, 30)
    QUEUE_DECLARE = (50, 10)
    QUEUE_BIND = (50, 20)
    BASIC_PUBLISH = (60, 40)
    BASIC_GET = (60, 70)
    BASIC_GET_OK = (60, 71)
    BASIC_ACK = (60, 80)
    BASIC_REJECT = (60, 90)
    CONFIRM_SELECT = (85, 10)

    def prefix(self) -> bytes:
        return struct.pack(">HH", *self.value)


@dataclass
class Message:
    tag: int
    exchange: str
    routing_key: str
    properties: bytes
    """The property flags and the properties, as the server has encoded them."""
    body: bytes


def short_string(text: str) -> bytes:
    return bytes([len(text.encode())]) + text.encode()


def long_string(content: bytes) -> bytes:
    return struct.pack(">I", len(content)) + content


def split_short_string(data: bytes) -> tuple[str, bytes]:
    end = 1 + data[0]
    return data[1:end].decode(), data[end:]


def bits(*flags: bool) -> bytes:
    return bytes([sum(flag << position for position, flag in enumerate(flags))])


def table(fields: dict[str, Any]) -> bytes:
    return long_string(b"".join(short_string(name) + field_value(value) for name, value in fields.items()))


def field_value(value: Any) -> bytes:
    match value:
        case None:
            return b"V"
        case bool():
            return b"t" + bytes([value])
        case int():
            return b"I" + struct.pack(">i", value)
        case float():
            return b"d" + struct.pack(">d", value)
        case str():
            return b"S" + long_string(value.encode())
        case bytes():
            return b"x" + long_string(value)
        case list():
            return b"A" + long_string(b"".join(map(field_value, value)))
    return b"F" + table(value)


def properties(content_type: str, headers: dict[str, Any], priority: int = 0) -> bytes:
    content_type_flag, headers_flag, priority_flag = 1 << 15, 1 << 13, 1 << 11
    flags = struct.pack(">H", content_type_flag | headers_flag | priority_flag)
    return flags + short_string(content_type) + table(headers) + bytes([priority])


class Channel:
    def __init__(self, connection: socket.socket) -> None:
        self.connection = connection
        self.input = connection.makefile("rb")

    def open(self, virtual_host: str, password: str = "guest") -> None:
        self.connection.sendall(b"AMQP\x00\x00\x09\x01")
        self.expect(Method.CONNECTION_START)
        credentials = long_string(f"\0guest\0{password}".encode())
        login = table({}) + short_string("PLAIN") + credentials + short_string("en_US")
        self.send(Method.CONNECTION_START_OK, login, CONNECTION_CHANNEL)
        self.expect(Method.CONNECTION_TUNE)
        no_heartbeats = 0
        self.send(Method.CONNECTION_TUNE_OK, struct.pack(">HIH", CHANNEL, FRAME_MAX, no_heartbeats), CONNECTION_CHANNEL)
        self.call(Method.CONNECTION_OPEN, short_string(virtual_host) + RESERVED_SHORT, CONNECTION_CHANNEL)
        self.call(Method.CHANNEL_OPEN, short_string(""))
        self.call(Method.CONFIRM_SELECT, bits(False))

    def close(self) -> None:
        success, no_method = struct.pack(">H", 200), bytes(4)
        self.call(Method.CONNECTION_CLOSE, success + short_string("") + no_method, CONNECTION_CHANNEL)

    def send_frame(self, kind: FrameType, payload: bytes, channel: int = CHANNEL) -> None:
        self.connection.sendall(FRAME_HEADER.pack(kind, channel, len(payload)) + payload + FRAME_END)

    def send(self, method: Method, arguments: bytes, channel: int = CHANNEL) -> None:
        self.send_frame(FrameType.METHOD, method.prefix() + arguments, channel)

    def read_frame(self) -> bytes:
        header = self.input.read(FRAME_HEADER.size)
        if len(header) < FRAME_HEADER.size:
            raise ConnectionError("the AMQP listener closed the connection")
        _kind, _channel, length = FRAME_HEADER.unpack(header)
        return self.input.read(length + len(FRAME_END))[:length]

    def read_method(self) -> bytes:
        payload = self.read_frame()
        if payload.startswith((Method.CONNECTION_CLOSE.prefix(), Method.CHANNEL_CLOSE.prefix())):
            text, _ = split_short_string(payload[6:])
            raise AmqpError(text)
        return payload

    def expect(self, method: Method) -> None:
        payload = self.read_method()
        if not payload.startswith(method.prefix()):
            raise AmqpError(f"expected {method.name}, got {payload!r}")

    def call(self, method: Method, arguments: bytes, channel: int = CHANNEL) -> bytes:
        self.send(method, arguments, channel)
        return self.read_method()

    def declare_exchange(self, name: str, kind: str, arguments: dict[str, Any] | None = None) -> None:
        passive, durable = False, True
        fields = short_string(name) + short_string(kind) + bits(passive, durable) + table(arguments or {})
        self.call(Method.EXCHANGE_DECLARE, RESERVED_SHORT + fields)

    def declare_queue(self, name: str, arguments: dict[str, Any] | None = None, *, exclusive: bool = False) -> int:
        """Declares a durable queue, and returns the number of its ready messages."""
        passive, durable = False, True
        fields = short_string(name) + bits(passive, durable, exclusive) + table(arguments or {})
        _, counts = split_short_string(self.call(Method.QUEUE_DECLARE, RESERVED_SHORT + fields)[4:])
        return int.from_bytes(counts[:4])

    def bind(self, method: Method, destination: str, source: str, key: str, arguments: dict[str, Any]) -> None:
        """`method` is `QUEUE_BIND` or `EXCHANGE_BIND`."""
        names = short_string(destination) + short_string(source) + short_string(key)
        self.call(method, RESERVED_SHORT + names + bits(False) + table(arguments))

    def publish(self, exchange: str, key: str, encoded_properties: bytes, body: bytes) -> None:
        """Publishes a mandatory message that fits into one frame, and waits for its confirm."""
        self.send(Method.BASIC_PUBLISH, RESERVED_SHORT + short_string(exchange) + short_string(key) + bits(True))
        self.send_frame(FrameType.HEADER, struct.pack(">HHQ", BASIC_CLASS, 0, len(body)) + encoded_properties)
        if body:
            self.send_frame(FrameType.BODY, body)
        self.expect(Method.BASIC_ACK)

    def get(self, queue: str) -> Message | None:
        payload = self.call(Method.BASIC_GET, RESERVED_SHORT + short_string(queue) + bits(False))
        if not payload.startswith(Method.BASIC_GET_OK.prefix()):
            return None
        delivery = struct.Struct(">4xQ?")
        tag, _is_redelivered = delivery.unpack_from(payload)
        exchange, rest = split_short_string(payload[delivery.size :])
        routing_key, _ = split_short_string(rest)
        header = self.read_frame()
        content = struct.Struct(">4xQ")
        (size,) = content.unpack_from(header)
        body = b""
        while len(body) < size:
            body += self.read_frame()
        return Message(tag, exchange, routing_key, header[content.size :], body)

    def ack(self, message: Message) -> None:
        self.send(Method.BASIC_ACK, struct.pack(">Q", message.tag) + bits(False))

    def reject(self, message: Message) -> None:
        """Dead-letters or discards the message."""
        self.send(Method.BASIC_REJECT, struct.pack(">Q", message.tag) + bits(False))


@contextmanager
def connect(port: int, virtual_host: str = "/") -> Iterator[Channel]:
    with socket.create_connection(("127.0.0.1", port), TIMEOUT_SECONDS) as connection:
        channel = Channel(connection)
        with channel.input:
            channel.open(virtual_host)
            yield channel
            channel.close()
