"""Sends one Redis command in RESP2."""

import socket
from typing import Any, BinaryIO

from qa.servers import TIMEOUT_SECONDS

# Maps each byte to one character, so that JSON can hold binary arguments and replies.
ENCODING = "latin-1"


class RedisError(Exception):
    """An error reply."""


def call(port: int, database: int, *command: str | int) -> Any:
    with socket.create_connection(("127.0.0.1", port), TIMEOUT_SECONDS) as connection:
        connection.sendall(encode("SELECT", database) + encode(*command))
        with connection.makefile("rb") as replies:
            read_reply(replies)
            return read_reply(replies)


def encode(*command: str | int) -> bytes:
    arguments = [str(argument).encode(ENCODING) for argument in command]
    bulk_strings = [b"$%d\r\n%s\r\n" % (len(argument), argument) for argument in arguments]
    return b"*%d\r\n" % len(arguments) + b"".join(bulk_strings)


def read_reply(replies: BinaryIO) -> Any:
    line = replies.readline().decode(ENCODING)
    if not line:
        raise ConnectionError("the Redis listener closed the connection")
    kind = line[0]
    text = line[1:-2]
    match kind:
        case "-":
            raise RedisError(text)
        case "+":
            return text
        case ":":
            return int(text)
        case "$" | "*" if text == "-1":
            return None
        case "$":
            return replies.read(int(text) + 2)[:-2].decode(ENCODING)
        case "*":
            return [read_reply(replies) for _ in range(int(text))]
    raise ValueError(f"unknown RESP2 type in {line!r}")
