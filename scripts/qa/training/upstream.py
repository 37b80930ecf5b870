"""A fast HTTP/1.1 server in its own process: the gateway's upstream, and an OTLP collector that discards the spans.

| Last path segment | Response |
| --- | --- |
| `bytes-N` | N bytes with `Content-Length` |
| `chunked-N` | N bytes in chunks |
| `flaky` | 503 for the first attempt, and a JSON object for a retry |
| `socket` | A WebSocket upgrade, after which the server echoes all bytes |
| `traces` | An empty OTLP response |
| any other | A JSON object with the size of the request body |
"""

import asyncio
import re
import socket
import subprocess
import sys
from base64 import b64encode
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import lru_cache
from hashlib import sha1
from random import Random
from typing import cast

from .payloads import generate_text

ENDPOINTS = 3
BACKLOG = 1024
CHUNK_BYTES = 4000
LAST_CHUNK = b"0\r\n\r\n"
CONTENT_LENGTH = re.compile(rb"\r\ncontent-length: (\d+)", re.IGNORECASE)
WEBSOCKET_KEY = re.compile(rb"\r\nsec-websocket-key: (\S+)", re.IGNORECASE)
WEBSOCKET_GUID = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11"
DATE = b"Date: Tue, 15 Sep 2026 08:12:31 GMT\r\n"
HEADER_SETS = (
    DATE + b"Content-Type: application/json\r\n",
    b"Server: nginx\r\n" + DATE + b"Content-Type: text/plain\r\nConnection: keep-alive\r\n",
    DATE + b'content-type: text/html; charset=utf-8\r\ncache-control: max-age=60\r\netag: "5f3c"\r\nvary: Cookie\r\n',
    b"X-Powered-By: Express\r\nContent-Type: application/json; charset=utf-8\r\nSet-Cookie: seen=1; Path=/\r\n"
    + DATE
    + b"Connection: keep-alive\r\nKeep-Alive: timeout=60\r\n",
)
UNAVAILABLE = b"HTTP/1.1 503 Service Unavailable\r\nContent-Length: 0\r\n\r\n"
TRACES_ACCEPTED = b"HTTP/1.1 200 OK\r\nContent-Type: application/x-protobuf\r\nContent-Length: 0\r\n\r\n"


@dataclass(frozen=True)
class UpstreamPorts:
    collector: int
    endpoints: list[int]


def response(headers: bytes, body: bytes) -> bytes:
    return b"HTTP/1.1 200 OK\r\n%sContent-Length: %d\r\n\r\n%s" % (headers, len(body), body)


def encode_chunks(body: bytes) -> bytes:
    chunks = [body[start : start + CHUNK_BYTES] for start in range(0, len(body), CHUNK_BYTES)]
    return b"".join(b"%x\r\n%s\r\n" % (len(chunk), chunk) for chunk in chunks) + LAST_CHUNK


@lru_cache(maxsize=1024)
def sized_response(segment: bytes) -> bytes:
    framing, _, size = segment.partition(b"-")
    random = Random(size)
    headers = random.choice(HEADER_SETS)
    body = generate_text(random, int(size)).encode()
    if framing == b"bytes":
        return response(headers, body)
    return b"HTTP/1.1 200 OK\r\n%sTransfer-Encoding: chunked\r\n\r\n%s" % (headers, encode_chunks(body))


def upgrade_response(key: bytes) -> bytes:
    accept = b64encode(sha1(key + WEBSOCKET_GUID, usedforsecurity=False).digest())
    headers = b"Upgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Accept: %s\r\n" % accept
    return b"HTTP/1.1 101 Switching Protocols\r\n%s\r\n" % headers


class Connection(asyncio.Protocol):
    """Expects one request at a time, whose body is complete if it is chunked and ends with `LAST_CHUNK`."""

    def __init__(self) -> None:
        self.pending = bytearray()
        self.is_tunnel = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)

    def data_received(self, data: bytes) -> None:
        if self.is_tunnel:
            self.transport.write(data)
            return
        self.pending += data
        head_size = self.pending.find(b"\r\n\r\n")
        if head_size < 0:
            return
        head = bytes(self.pending[: head_size + 2])
        body_size = len(self.pending) - head_size - 4
        if length := CONTENT_LENGTH.search(head):
            is_complete = body_size >= int(length[1])
        else:
            is_complete = b"transfer-encoding: chunked" not in head or self.pending.endswith(b"\r\n" + LAST_CHUNK)
        if is_complete:
            self.pending.clear()
            self.transport.write(self.respond(head, body_size))

    def respond(self, head: bytes, body_size: int) -> bytes:
        _method, target, _ = head.split(b" ", 2)
        path, _, _query = target.partition(b"?")
        _, _, segment = path.rpartition(b"/")
        if segment.startswith((b"bytes-", b"chunked-")):
            return sized_response(segment)
        if segment == b"traces":
            return TRACES_ACCEPTED
        if segment == b"flaky" and b"x-attempt: 1\r\n" in head:
            return UNAVAILABLE
        if segment == b"socket" and (key := WEBSOCKET_KEY.search(head)):
            self.is_tunnel = True
            return upgrade_response(key[1])
        return response(HEADER_SETS[0], b'{"received":%d}' % body_size)


async def serve(descriptors: list[int]) -> None:
    """Serves the inherited listeners until the parent closes stdin, which also happens if the parent is killed."""
    loop = asyncio.get_running_loop()
    for descriptor in descriptors:
        await loop.create_server(Connection, sock=socket.socket(fileno=descriptor), backlog=BACKLOG)
    await asyncio.to_thread(sys.stdin.read)


@contextmanager
def running() -> Iterator[UpstreamPorts]:
    with ExitStack() as stack:
        listeners = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(1 + ENDPOINTS)]
        descriptors = [listener.fileno() for listener in listeners]
        command = [sys.executable, "-m", __name__, *map(str, descriptors)]
        stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, pass_fds=descriptors))
        collector, *endpoints = [listener.getsockname()[1] for listener in listeners]
        yield UpstreamPorts(collector, endpoints)


if __name__ == "__main__":
    asyncio.run(serve([int(argument) for argument in sys.argv[1:]]))
