"""An idempotent producer whose caller chooses the sequence numbers, for orders that clients produce only by chance."""

import socket
import struct
import time

from kafka.record.memory_records import MemoryRecordsBuilder
from qa.servers import TIMEOUT_SECONDS

PRODUCE, INIT_PRODUCER_ID = 0, 22
NOT_LEADER, OUT_OF_ORDER = 6, 45


def string(text: str) -> bytes:
    return struct.pack(">h", len(text)) + text.encode()


def call(address: str, api: int, version: int, body: bytes) -> bytes:
    """Sends one request on a new connection, and returns the body of the response."""
    host, port = address.split(":")
    frame = struct.pack(">hhi", api, version, 1) + string("raw") + body
    with socket.create_connection((host, int(port)), TIMEOUT_SECONDS) as connection:
        connection.sendall(struct.pack(">i", len(frame)) + frame)
        with connection.makefile("rb") as response:
            length, _correlation_id = struct.unpack(">ii", response.read(8))
            return response.read(length - 4)


class RawProducer:
    """Writes to partition 0 of a topic. Without `producer_id`, it requests an ID from the first broker."""

    def __init__(self, addresses: list[str], topic: str, producer_id: int | None = None) -> None:
        self.addresses = addresses
        self.topic = topic
        if producer_id is None:
            response = call(addresses[0], INIT_PRODUCER_ID, 0, struct.pack(">hi", -1, 60_000))
            _throttle, _error, producer_id, _epoch = struct.unpack(">ihqh", response)
        self.producer_id = producer_id

    def send(self, sequence: int, epoch: int = 0) -> tuple[int, int]:
        """Sends one record to the leader, and returns the error code and the offset."""
        builder = MemoryRecordsBuilder(
            2, 0, 1 << 20, producer_id=self.producer_id, producer_epoch=epoch, base_sequence=sequence
        )
        builder.append(0, b"key", b"%d" % sequence)
        builder.close()
        batch = bytes(builder.buffer())
        options = struct.pack(">hhi", -1, -1, 30_000)
        topics = struct.pack(">i", 1) + string(self.topic) + struct.pack(">iii", 1, 0, len(batch)) + batch
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while time.monotonic() < deadline:
            for address in self.addresses:
                response = call(address, PRODUCE, 3, options + topics)
                error, offset, _append_time, _throttle = struct.unpack(">hqqi", response[-22:])
                if error != NOT_LEADER:
                    return error, offset
        raise TimeoutError(f"no broker leads {self.topic}")
