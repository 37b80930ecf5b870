"""A grpcio server with default settings, whose messages are plain bytes: grpc_app.py PORT [CERTIFICATE KEY]."""

import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import grpc


def chat(messages: Iterator[bytes], context: grpc.ServicerContext) -> Iterator[bytes]:
    """Echoes each message, unless it is a command."""
    context.set_trailing_metadata((("note", "own"),))
    for message in messages:
        if message == b"fail":
            context.abort(grpc.StatusCode.NOT_FOUND, "100% missing")
        if message.startswith(b"sleep "):
            time.sleep(int(message[6:]))
        while message == b"flood":
            yield bytes(500_000)
        yield message


def metadata(message: bytes, context: grpc.ServicerContext) -> bytes:
    """Echoes the message and the call's own metadata."""
    context.set_trailing_metadata(tuple((key, value) for key, value in context.invocation_metadata() if key == "note"))
    return message


def check(_request: bytes, _context: grpc.ServicerContext) -> bytes:
    """Returns a `HealthCheckResponse` with the status SERVING."""
    return b"\x08\x01"


def main() -> None:
    port, *tls = sys.argv[1:]
    echo: dict[str, Any] = {
        "Chat": grpc.stream_stream_rpc_method_handler(chat),
        "Metadata": grpc.unary_unary_rpc_method_handler(metadata),
    }
    handlers = [
        grpc.method_handlers_generic_handler("test.Echo", echo),
        grpc.method_handlers_generic_handler(
            "grpc.health.v1.Health", {"Check": grpc.unary_unary_rpc_method_handler(check)}
        ),
    ]
    server = grpc.server(ThreadPoolExecutor(40), handlers)
    if tls:
        certificate, key = (Path(file).read_bytes() for file in tls)
        server.add_secure_port(f"127.0.0.1:{port}", grpc.ssl_server_credentials([(key, certificate)]))
    else:
        server.add_insecure_port(f"127.0.0.1:{port}")
    server.start()
    server.wait_for_termination()


if __name__ == "__main__":
    main()
