"""Kafka's primitive types and record batches (format 2)."""

import gzip
import io
import struct
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

# Maps each byte to one character, so that JSON can hold binary keys, values and headers.
ENCODING = "latin-1"
CRC32C_POLYNOMIAL = 0x82F63B78
FORMAT_VERSION = 2
CODEC_MASK = 7
GZIP = 1
TRANSACTIONAL = 0x10
CONTROL = 0x20
NONE = -1


@dataclass
class Record:
    key: str | None
    value: str | None
    timestamp: int
    headers: list[list[str | None]] = field(default_factory=list)
    """Pairs of a name and a value."""
    offset: int = NONE


@dataclass
class Batch:
    attributes: int
    producer_id: int
    last_offset: int
    records: list[Record]


def int16(number: int) -> bytes:
    return struct.pack(">h", number)


def int32(number: int) -> bytes:
    return struct.pack(">i", number)


def int64(number: int) -> bytes:
    return struct.pack(">q", number)


def string(text: str | None) -> bytes:
    return int16(NONE) if text is None else int16(len(text.encode())) + text.encode()


def blob(data: bytes) -> bytes:
    return int32(len(data)) + data


def array(items: Sequence[bytes]) -> bytes:
    return int32(len(items)) + b"".join(items)


def compact_string(text: str | None) -> bytes:
    """Encodes a string of a flexible version, of up to 126 bytes."""
    return b"\0" if text is None else bytes([len(text.encode()) + 1]) + text.encode()


def compact_array(items: Sequence[bytes]) -> bytes:
    """Encodes an array of a flexible version, of up to 126 items."""
    return bytes([len(items) + 1]) + b"".join(items)


def varint(number: int) -> bytes:
    zigzag = (number << 1) ^ (number >> 63)
    encoded = bytearray()
    while zigzag > 0x7F:
        encoded.append(zigzag & 0x7F | 0x80)
        zigzag >>= 7
    return bytes([*encoded, zigzag])


def record_field(text: str | None) -> bytes:
    return varint(NONE) if text is None else varint(len(text)) + text.encode(ENCODING)


def crc32c(data: bytes) -> int:
    crc = 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = (crc >> 1) ^ (CRC32C_POLYNOMIAL if crc & 1 else 0)
    return crc ^ 0xFFFFFFFF


def encode_batch(records: list[Record], producer_id: int, base_sequence: int, epoch: int = 0, flags: int = 0) -> bytes:
    """Returns a gzip batch of an idempotent producer. `flags` are further bits of the attributes."""
    base_timestamp = records[0].timestamp
    encoded = b""
    for offset_delta, record in enumerate(records):
        attributes = b"\0"
        body = attributes + varint(record.timestamp - base_timestamp) + varint(offset_delta)
        body += record_field(record.key) + record_field(record.value) + varint(len(record.headers))
        body += b"".join(record_field(name) + record_field(value) for name, value in record.headers)
        encoded += varint(len(body)) + body
    last_offset_delta = len(records) - 1
    max_timestamp = max(record.timestamp for record in records)
    checked = int16(GZIP | flags) + int32(last_offset_delta) + int64(base_timestamp) + int64(max_timestamp)
    checked += int64(producer_id) + int16(epoch) + int32(base_sequence)
    checked += int32(len(records)) + gzip.compress(encoded)
    base_offset = 0
    leader_epoch = NONE
    header = int32(leader_epoch) + bytes([FORMAT_VERSION]) + struct.pack(">I", crc32c(checked))
    return int64(base_offset) + blob(header + checked)


class Reader:
    def __init__(self, data: bytes) -> None:
        self.size = len(data)
        self.stream = io.BytesIO(data)

    def is_done(self) -> bool:
        return self.stream.tell() >= self.size

    def integer(self, size: int) -> int:
        return int.from_bytes(self.stream.read(size), signed=True)

    def int8(self) -> int:
        return self.integer(1)

    def int16(self) -> int:
        return self.integer(2)

    def int32(self) -> int:
        return self.integer(4)

    def int64(self) -> int:
        return self.integer(8)

    def string(self) -> str:
        return self.stream.read(max(self.int16(), 0)).decode()

    def compact_length(self) -> int:
        """Reads the length of a string or array of a flexible version, which must be below 127."""
        return max(self.int8() - 1, 0)

    def compact_string(self) -> str:
        return self.stream.read(self.compact_length()).decode()

    def blob(self) -> bytes:
        return self.stream.read(max(self.int32(), 0))

    def array[T](self, read_item: Callable[[], T]) -> list[T]:
        return [read_item() for _ in range(self.int32())]

    def varint(self) -> int:
        zigzag = 0
        for shift in range(0, 70, 7):
            (byte,) = self.stream.read(1)
            zigzag |= (byte & 0x7F) << shift
            if byte < 0x80:
                break
        return (zigzag >> 1) ^ -(zigzag & 1)

    def record_field(self) -> str | None:
        length = self.varint()
        return None if length == NONE else self.stream.read(length).decode(ENCODING)


def decode_batches(data: bytes) -> list[Batch]:
    reader = Reader(data)
    batches = []
    while not reader.is_done():
        base_offset = reader.int64()
        batches.append(decode_batch(Reader(reader.blob()), base_offset))
    return batches


def decode_batch(batch: Reader, base_offset: int) -> Batch:
    _leader_epoch = batch.int32()
    _format_version = batch.int8()
    _checksum = batch.int32()
    attributes = batch.int16()
    last_offset_delta = batch.int32()
    base_timestamp = batch.int64()
    _max_timestamp = batch.int64()
    producer_id = batch.int64()
    _producer_epoch = batch.int16()
    _base_sequence = batch.int32()
    count = batch.int32()
    encoded = batch.stream.read()
    reader = Reader(gzip.decompress(encoded) if attributes & CODEC_MASK == GZIP else encoded)
    records = []
    for _ in range(count):
        _length = reader.varint()
        _attributes = reader.int8()
        timestamp = base_timestamp + reader.varint()
        offset = base_offset + reader.varint()
        key = reader.record_field()
        value = reader.record_field()
        headers = [[reader.record_field(), reader.record_field()] for _ in range(reader.varint())]
        records.append(Record(key, value, timestamp, headers, offset))
    return Batch(attributes, producer_id, base_offset + last_offset_delta, records)
