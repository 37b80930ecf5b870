"""An HTTP client and an upstream that load a server in waves of one request per connection.

The instructions per request depend on how many requests share a poll, a log write or an fsync. The server is therefore
suspended while a wave is written to its sockets: it always finds the whole wave, however busy the machine is.
"""

import http.client
import os
import selectors
import signal
import socket
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from qa.servers import TIMEOUT_SECONDS, Response

CONNECTIONS = 64


@dataclass
class Request:
    method: str
    path: str
    body: bytes = b""
    content_type: str = "application/octet-stream"

    def encode(self) -> bytes:
        head = f"{self.method} {self.path} HTTP/1.1\r\nhost: localhost\r\n"
        if self.body:
            head += f"content-type: {self.content_type}\r\ncontent-length: {len(self.body)}\r\n"
        return f"{head}\r\n".encode() + self.body


def has_running_thread(pid: int) -> bool:
    """Reads /proc, because only the parent of a process can wait for it to stop."""
    for thread in Path(f"/proc/{pid}/task").iterdir():
        # A thread can exit after it has been listed.
        with suppress(FileNotFoundError, ProcessLookupError):
            state = (thread / "stat").read_text().rpartition(") ")[2][0]
            if state not in "TZX":
                return True
    return False


@contextmanager
def suspended(pid: int) -> Iterator[None]:
    """Stops all threads of a process for the duration of the block."""
    os.kill(pid, signal.SIGSTOP)
    try:
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while has_running_thread(pid):
            if time.monotonic() > deadline:
                raise TimeoutError(f"process {pid} did not stop")
            time.sleep(0.001)
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


class Upstream:
    """An HTTP server for requests without a body. It responds when a whole wave has arrived."""

    def __init__(self, body: bytes, resources: ExitStack) -> None:
        head = f"HTTP/1.1 200 OK\r\ncontent-type: text/plain\r\ncontent-length: {len(body)}\r\n\r\n"
        self.response = head.encode() + body
        self.resources = resources
        self.listener = resources.enter_context(socket.create_server(("127.0.0.1", 0), backlog=2 * CONNECTIONS))
        self.port: int = self.listener.getsockname()[1]
        self.selector = resources.enter_context(selectors.DefaultSelector())
        self.selector.register(self.listener, selectors.EVENT_READ)
        self.connections: dict[int, socket.socket] = {}

    def watch(self, client: socket.socket) -> None:
        """Makes `serve_wave` fail immediately if the proxy itself responds to `client`."""
        self.selector.register(client, selectors.EVENT_READ, client)

    def serve_wave(self, proxy_pid: int) -> None:
        received: dict[int, bytes] = {}
        while (complete := sum(head.endswith(b"\r\n\r\n") for head in received.values())) < CONNECTIONS:
            events = self.selector.select(TIMEOUT_SECONDS)
            if not events:
                raise TimeoutError(f"only {complete} of {CONNECTIONS} requests reached the upstream")
            for key, _ in events:
                if key.data:
                    raise RuntimeError(f"the proxy responded without the upstream: {read_response(key.data)}")
                if key.fileobj is self.listener:
                    self.accept()
                elif data := self.connections[key.fd].recv(65536):
                    received[key.fd] = received.get(key.fd, b"") + data
                else:
                    self.selector.unregister(self.connections.pop(key.fd))
        with suspended(proxy_pid):
            for descriptor in received:
                self.connections[descriptor].sendall(self.response)

    def accept(self) -> None:
        connection = self.resources.enter_context(self.listener.accept()[0])
        self.connections[connection.fileno()] = connection
        self.selector.register(connection, selectors.EVENT_READ)


class Client:
    """Keep-alive connections to the server `pid`. If the server is a proxy, `upstream` is its backend."""

    def __init__(self, address: tuple[str, int], pid: int, upstream: Upstream | None, resources: ExitStack) -> None:
        self.pid = pid
        self.upstream = upstream
        self.connections = [
            resources.enter_context(socket.create_connection(address, TIMEOUT_SECONDS)) for _ in range(CONNECTIONS)
        ]
        if upstream:
            for connection in self.connections:
                upstream.watch(connection)

    def wave(self, requests: list[Request]) -> list[Response]:
        """Sends one request on each connection, and waits for all responses."""
        with suspended(self.pid):
            for connection, request in zip(self.connections, requests, strict=True):
                connection.sendall(request.encode())
        if self.upstream:
            self.upstream.serve_wave(self.pid)
        return [read_response(connection) for connection in self.connections]


def read_response(connection: socket.socket) -> Response:
    with http.client.HTTPResponse(connection) as response:
        response.begin()
        headers = {name.lower(): value for name, value in response.getheaders()}
        return Response(response.status, headers, response.read())
