"""Looks up a service of Consul's catalog over UDP or TCP."""

import socket
import struct

from qa.servers import TIMEOUT_SECONDS

# The ID, the flags, and the numbers of questions, answers, authority records and additional records.
HEADER = struct.Struct(">6H")
# The name as a pointer to the question, the type, the class, the TTL, the length and the address.
A_RECORD = struct.Struct(">HHHIH4s")
TYPE_A = 1
CLASS_IN = 1
MAX_UDP_BYTES = 512


def resolve(server: tuple[str, int], transport: socket.SocketKind, service: str) -> list[str]:
    """Returns the IPv4 addresses of the service."""
    labels = [service.encode(), b"service", b"consul", b""]
    name = b"".join(bytes([len(label)]) + label for label in labels)
    query = HEADER.pack(1, 0, 1, 0, 0, 0) + name + struct.pack(">HH", TYPE_A, CLASS_IN)
    response = exchange(server, transport, query)
    _id, _flags, _questions, answers, _authorities, _additionals = HEADER.unpack_from(response)
    # The response repeats the question before the answers.
    records = response[len(query) :][: answers * A_RECORD.size]
    return [socket.inet_ntoa(address) for *_, address in A_RECORD.iter_unpack(records)]


def exchange(server: tuple[str, int], transport: socket.SocketKind, query: bytes) -> bytes:
    with socket.socket(type=transport) as connection:
        connection.settimeout(TIMEOUT_SECONDS)
        connection.connect(server)
        if transport == socket.SOCK_DGRAM:
            connection.send(query)
            return connection.recv(MAX_UDP_BYTES)
        connection.sendall(len(query).to_bytes(2) + query)
        with connection.makefile("rb") as stream:
            return stream.read(int.from_bytes(stream.read(2)))
