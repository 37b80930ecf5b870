"""An HTTP/1.1 client for sessions. It costs a fraction of `http.client`, which could not keep a server busy."""

import json
from collections.abc import Mapping
from typing import Any

from qa.launcher import Process
from qa.servers import Response

from . import payloads
from .cluster import TrainingError
from .driver import Client, next_turn

Headers = Mapping[str, str]

# One client in this many belongs to an application that propagates its trace context.
TRACED_CLIENT_INTERVAL = 7


def encode_headers(headers: Headers) -> str:
    return "".join([f"{name}: {value}\r\n" for name, value in headers.items()])


class Http1:
    """A keep-alive connection. A response that is not 2xx raises `TrainingError`."""

    def __init__(
        self, client: Client, node: Process | None = None, listener: str = "listen", headers: Headers | None = None
    ) -> None:
        """`headers` go with every request. The default is those of a common client library, and the token."""
        port = (node or client.node()).port(listener)
        self.random = client.random
        self.is_traced = client.index % TRACED_CLIENT_INTERVAL == 1
        self.socket = client.connect(port, "http/1.1")
        self.input = client.resources.enter_context(self.socket.makefile("rb"))
        if headers is None:
            headers = dict(client.random.choice(payloads.API_CLIENT_HEADERS))
            if client.cluster.token:
                headers["Authorization"] = f"Bearer {client.cluster.token}"
        self.common_headers = encode_headers({"Host": f"127.0.0.1:{port}", **headers})
        self.request_line = ""

    def close(self) -> None:
        self.input.close()
        self.socket.close()

    def send(self, method: str, path: str, body: bytes | None = None, headers: Headers | None = None) -> None:
        self.request_line = f"{method} {path}"
        head = f"{self.request_line} HTTP/1.1\r\n{self.common_headers}"
        if headers:
            head += encode_headers(headers)
        if self.is_traced:
            head += f"traceparent: {payloads.traceparent(self.random)}\r\n"
        if body is not None:
            head += f"Content-Length: {len(body)}\r\n"
        self.socket.sendall(f"{head}\r\n".encode() + (body or b""))

    def read_head(self) -> Response:
        status_line = self.input.readline()
        if not status_line:
            raise ConnectionError(f"the server closed the connection after {self.request_line}")
        headers = {}
        while line := self.input.readline().rstrip():
            name, _, value = line.decode().partition(": ")
            headers[name.lower()] = value
        return Response(int(status_line.split()[1]), headers, b"")

    def read_chunk(self) -> bytes:
        size = int(self.input.readline(), 16)
        return self.input.read(size + 2)[:size]

    def read_body(self, response: Response) -> bytes:
        if "transfer-encoding" in response.headers:
            return b"".join(iter(self.read_chunk, b""))
        return self.input.read(int(response.headers.get("content-length", 0)))

    def check_status(self, response: Response) -> None:
        if response.status >= 300:
            raise TrainingError(f"{self.request_line} returned {response.status}: {self.read_body(response)[:500]!r}")

    async def receive(self) -> Response:
        await next_turn()
        response = self.read_head()
        self.check_status(response)
        response.body = self.read_body(response)
        return response

    async def call(self, method: str, path: str, body: bytes | None = None, headers: Headers | None = None) -> Response:
        self.send(method, path, body, headers)
        return await self.receive()

    async def call_json(self, method: str, path: str, body: Any = None) -> Any:
        if body is None:
            response = await self.call(method, path)
        else:
            response = await self.call(method, path, json.dumps(body).encode(), payloads.JSON_CONTENT)
        return response.json() if response.body else None


class EventStream:
    """A stream of server-sent events. It is open when the constructor returns."""

    def __init__(self, client: Client, node: Process, path: str) -> None:
        headers = {"Accept": "text/event-stream"}
        if client.cluster.token:
            headers["Authorization"] = f"Bearer {client.cluster.token}"
        self.http = Http1(client, node, headers=headers)
        self.http.send("GET", path)
        self.http.check_status(self.http.read_head())
        self.pending = b""
        self.skip_past(b": open")

    def skip_past(self, marker: bytes) -> None:
        while marker not in self.pending:
            chunk = self.http.read_chunk()
            if not chunk:
                raise TrainingError(f"the stream of {self.http.request_line} ended before {marker!r}")
            self.pending += chunk
        _, _, self.pending = self.pending.partition(marker)
