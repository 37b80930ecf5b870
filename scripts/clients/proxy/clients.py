"""The clients of a lane. Their results describe what a program would observe."""

import http.client
import json
import queue
import ssl
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

import grpc
from websockets.exceptions import ConnectionClosed
from websockets.sync.client import ClientConnection, connect
from websockets.typing import Subprotocol

from .lanes import Lane

TIMEOUT_SECONDS = 200


def tls_context(lane: Lane) -> ssl.SSLContext | None:
    return ssl.create_default_context(cafile=lane.certificate) if lane.has_tls else None


def request(
    lane: Lane, app: str, target: str, body: bytes | Iterable[bytes] | None = None, token: str | None = None
) -> http.client.HTTPResponse:
    """Sends a GET, or a POST if there is a body, and returns after the response headers."""
    connection = http.client.HTTPConnection("localhost", lane.port(app), timeout=TIMEOUT_SECONDS)
    if lane.has_tls:
        connection = http.client.HTTPSConnection(
            "localhost", lane.port(app), timeout=TIMEOUT_SECONDS, context=tls_context(lane)
        )
    headers = {"authorization": f"Bearer {token}"} if token else {}
    connection.request("GET" if body is None else "POST", f"/{app}{target}", body, headers)
    return connection.getresponse()


def seen(response: http.client.HTTPResponse, field: str) -> Any:
    """Returns a property of the request that the application received, or else the status."""
    return json.load(response)[field] if response.getheader("x-trace-id") == "own" else response.status


def ending(response: http.client.HTTPResponse) -> str:
    try:
        return f"{len(response.read())} bytes"
    except http.client.IncompleteRead, ConnectionError, ssl.SSLError:
        return "cut"


def websocket(lane: Lane) -> ClientConnection:
    return connect(
        lane.url("uvicorn", "/uvicorn/ws", "ws"),
        ssl=tls_context(lane),
        subprotocols=[Subprotocol("chat")],
        compression=None,
        max_size=None,
        max_queue=1,
        ping_interval=None,
        open_timeout=TIMEOUT_SECONDS,
    )


def echoes(socket: ClientConnection, message: str | bytes) -> bool:
    socket.send(message)
    return socket.recv(TIMEOUT_SECONDS) == message


def close_code(socket: ClientConnection) -> int:
    try:
        raise AssertionError(f"unexpected message {socket.recv(TIMEOUT_SECONDS)!r}")
    except ConnectionClosed as closed:
        return closed.rcvd.code if closed.rcvd else 1006


def channel(lane: Lane) -> grpc.Channel:
    """Returns a channel with its own connection."""
    target, options = f"127.0.0.1:{lane.port('grpc')}", [("grpc.use_local_subchannel_pool", 1)]
    if not lane.has_tls:
        return grpc.insecure_channel(target, options)
    return grpc.secure_channel(target, grpc.ssl_channel_credentials(Path(lane.certificate).read_bytes()), options)


class Chat:
    """A gRPC call with a stream in each direction."""

    def __init__(self, on: grpc.Channel, timeout: float | None = None) -> None:
        self.channel = on
        self.outgoing: queue.Queue[bytes | None] = queue.Queue()
        messages: Iterator[bytes] = iter(self.outgoing.get, None)
        method: Any = on.stream_stream("/test.Echo/Chat")
        self.call = method(messages, timeout=timeout)

    def echoes(self, message: bytes) -> bool:
        self.outgoing.put(message)
        try:
            return bool(next(self.call) == message)
        except grpc.RpcError:
            return False

    def status(self) -> str:
        """Waits for the end of the call."""
        return str(self.call.code().name)

    def finish(self) -> str:
        self.outgoing.put(None)
        return self.status()
