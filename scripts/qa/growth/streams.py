"""Streaming requests that stay open until the run ends."""

import socket

from qa.growth.run import Fault, Run
from qa.growth.server import Server
from qa.servers import TIMEOUT_SECONDS


def open_stream(run: Run, server: Server, request_line: str, body: bytes = b"") -> socket.socket:
    stream = socket.create_connection(("127.0.0.1", server.node.port), TIMEOUT_SECONDS)
    run.cleanup.enter_context(stream)
    head = (
        f"{request_line} HTTP/1.1\r\nhost: 127.0.0.1\r\nauthorization: Bearer {run.token}\r\n"
        f"content-length: {len(body)}\r\n\r\n"
    )
    stream.sendall(head.encode() + body)
    return stream


def read_until(stream: socket.socket, marker: bytes, times: int = 1) -> None:
    """Reads until `marker` has occurred `times` times."""
    unsearched = b""
    while times > 0:
        received = stream.recv(1 << 16)
        if not received:
            raise Fault(f"the stream ended before {marker!r}: {unsearched!r}")
        unsearched += received
        times -= unsearched.count(marker)
        # The next marker can start in these bytes and end in the next ones.
        unsearched = unsearched[1 - len(marker) :]
