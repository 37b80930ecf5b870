"""Calls etcd's KV service through grpcio targets that list several addresses: address_lists.py URL.

The server listens on 127.0.0.1. The first address of each target refuses connections, as a stopped member does.
"""

import socket
import sys
from urllib.parse import urlsplit

import grpc

# The option that docs/protocols/etcd.md gives. Without it, the authority is the whole list, which h2 rejects.
OPTIONS = [("grpc.default_authority", "localhost")]
LOOPBACK_HOSTS = {"ipv4": "127.0.0.1", "ipv6": "[::ffff:127.0.0.1]"}
TIMEOUT_SECONDS = 30

# Field numbers of etcd's messages.
REQUEST_KEY = 1
PUT_VALUE = 2
STORED_VALUE = 5


def field(number: int, text: str) -> bytes:
    """Encodes a Protobuf field of fewer than 128 ASCII characters."""
    return bytes([number << 3 | 2, len(text)]) + text.encode()


def call(channel: grpc.Channel, method: str, request: bytes) -> bytes:
    stub: grpc.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary(f"/etcdserverpb.KV/{method}")
    return stub(request, timeout=TIMEOUT_SECONDS)


def check_put_and_range(target: str) -> None:
    key = field(REQUEST_KEY, "target")
    with grpc.insecure_channel(target, options=OPTIONS) as channel:
        call(channel, "Put", key + field(PUT_VALUE, target))
        response = call(channel, "Range", key)
    assert field(STORED_VALUE, target) in response, response
    print(f"ok {target}")


def main() -> None:
    port = urlsplit(sys.argv[1]).port
    with socket.socket() as stopped_member:
        stopped_member.bind(("127.0.0.1", 0))
        _, closed_port = stopped_member.getsockname()
        for scheme, host in LOOPBACK_HOSTS.items():
            check_put_and_range(f"{scheme}:{host}:{closed_port},{host}:{port}")


if __name__ == "__main__":
    main()
