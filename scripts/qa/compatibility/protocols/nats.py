"""A NATS client that shows what the server sends, for checks that need no library."""

import json
import socket
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

from qa.servers import TIMEOUT_SECONDS

DEFAULT_OPTIONS = {"verbose": False, "protocol": 1, "headers": True, "no_responders": True}
NO_RESPONDERS = b"NATS/1.0 503"


class NatsError(Exception):
    """The text of an `-ERR`."""


@dataclass(frozen=True, order=True)
class Message:
    sid: str
    subject: str
    reply: str
    headers: bytes
    """The header block, or nothing."""
    payload: bytes

    def is_no_responders(self) -> bool:
        return self.headers.startswith(NO_RESPONDERS)


def header_block(*fields: tuple[str, str]) -> bytes:
    lines = ["NATS/1.0", *(f"{name}: {value}" for name, value in fields), "", ""]
    return "\r\n".join(lines).encode()


class Connection:
    def __init__(self, stream: socket.socket) -> None:
        self.stream = stream
        self.input = stream.makefile("rb")
        self.info: dict[str, Any] = json.loads(self.input.readline().removeprefix(b"INFO"))

    def send(self, *fields: object) -> None:
        self.stream.sendall(" ".join(map(str, fields)).encode() + b"\r\n")

    def log_in(self, **options: Any) -> None:
        self.send("CONNECT", json.dumps(DEFAULT_OPTIONS | options))
        self.flush()

    def subscribe(self, pattern: str, sid: object, group: str = "") -> None:
        self.send("SUB", pattern, group, sid)

    def unsubscribe(self, sid: object, limit: int | None = None) -> None:
        self.send("UNSUB", sid, "" if limit is None else limit)

    def publish(self, subject: str, payload: bytes = b"", reply: str = "", headers: bytes = b"") -> None:
        if headers:
            self.send("HPUB", subject, reply, len(headers), len(headers) + len(payload))
        else:
            self.send("PUB", subject, reply, len(payload))
        self.stream.sendall(headers + payload + b"\r\n")

    def read(self) -> Message | str:
        """Returns the next message, or the line of another operation. It skips `INFO`, and answers `PING`."""
        while line := self.input.readline().decode():
            operation, *fields = line.split()
            if operation in ("MSG", "HMSG"):
                size = int(fields.pop())
                header_size = int(fields.pop()) if operation == "HMSG" else 0
                subject, sid, *reply = fields
                content = self.input.read(size + 2)
                return Message(sid, subject, "".join(reply), content[:header_size], content[header_size:size])
            if operation == "PING":
                self.send("PONG")
            elif operation != "INFO":
                return line.rstrip()
        raise ConnectionResetError("the server has closed the connection")

    def receive(self) -> Message:
        received = self.read()
        if isinstance(received, str):
            raise NatsError(received)
        return received

    def flush(self) -> list[Message]:
        """Returns the messages that arrive before the reply to a `PING`."""
        self.send("PING")
        messages = []
        while (received := self.read()) != "PONG":
            if isinstance(received, str):
                raise NatsError(received)
            messages.append(received)
        return messages

    def request(self, subject: str, payload: bytes = b"", headers: bytes = b"") -> Message:
        """Returns the reply, and discards the messages of other subscriptions."""
        inbox = f"_INBOX.{uuid.uuid4().hex}"
        self.subscribe(inbox, inbox)
        self.unsubscribe(inbox, 1)
        self.publish(subject, payload, inbox, headers)
        while (message := self.receive()).sid != inbox:
            pass
        return message


@contextmanager
def dial(port: int) -> Iterator[Connection]:
    """Yields a connection that has not sent `CONNECT`."""
    with socket.create_connection(("127.0.0.1", port), TIMEOUT_SECONDS) as stream:
        stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        connection = Connection(stream)
        with connection.input:
            yield connection


@contextmanager
def connect(port: int, **options: Any) -> Iterator[Connection]:
    """`options` are fields of `CONNECT`."""
    with dial(port) as connection:
        connection.log_in(**options)
        yield connection
