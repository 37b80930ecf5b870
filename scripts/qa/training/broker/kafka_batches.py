"""Kafka record batches that are cheap to encode, because a producer needs a new checksum for each request."""

import gzip
import struct
import time
from dataclasses import dataclass
from random import Random

from qa.compatibility.protocols import kafka_encoding
from qa.compatibility.protocols.kafka_encoding import GZIP, NONE, blob, int16, int32, int64, record_field, varint

from .. import payloads

CRC_MASK = 0xFFFFFFFF
# The CRC of each byte without the initial and the final inversion.
CRC_TABLE = [kafka_encoding.crc32c(bytes([byte ^ 0xFF])) ^ 0xFF000000 for byte in range(256)]


def crc32c(data: bytes) -> int:
    """A table-driven version of `kafka_encoding.crc32c`."""
    crc = CRC_MASK
    for byte in data:
        crc = CRC_TABLE[(crc ^ byte) & 0xFF] ^ (crc >> 8)
    return crc ^ CRC_MASK


@dataclass(frozen=True)
class Records:
    count: int
    codec: int
    encoded: bytes


def generate_records(random: Random, count: int, codec: int = 0) -> Records:
    """`codec` is 0 or `GZIP`."""
    encoded = b""
    for offset_delta in range(count):
        attributes = b"\0"
        timestamp_delta = varint(0)
        key = payloads.key(random) if random.random() < 0.7 else None
        headers = [record_field("source") + record_field("checkout")] if random.random() < 0.3 else []
        body = attributes + timestamp_delta + varint(offset_delta)
        body += record_field(key) + record_field(payloads.text(random)[:400])
        body += varint(len(headers)) + b"".join(headers)
        encoded += varint(len(body)) + body
    return Records(count, codec, gzip.compress(encoded) if codec == GZIP else encoded)


@dataclass
class Producer:
    """The identity of a producer, and its next sequence number for one partition. The default is not idempotent."""

    id: int = NONE
    epoch: int = NONE
    sequence: int = NONE

    def encode_batch(self, records: Records, flags: int = 0) -> bytes:
        timestamp = int64(time.time_ns() // 1_000_000)
        last_offset_delta = records.count - 1
        checked = int16(records.codec | flags) + int32(last_offset_delta) + timestamp + timestamp
        checked += int64(self.id) + int16(self.epoch) + int32(self.sequence) + int32(records.count) + records.encoded
        if self.id != NONE:
            self.sequence += records.count
        base_offset = int64(0)
        leader_epoch = int32(NONE)
        header = leader_epoch + bytes([kafka_encoding.FORMAT_VERSION]) + struct.pack(">I", crc32c(checked))
        return base_offset + blob(header + checked)
