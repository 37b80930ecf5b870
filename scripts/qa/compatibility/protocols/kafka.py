"""The Kafka requests that write and read the fixtures. Each one concerns one partition or one group."""

import socket
from dataclasses import dataclass
from enum import Enum
from typing import Any

from qa.compatibility.protocols.kafka_encoding import (
    CONTROL,
    NONE,
    Reader,
    Record,
    array,
    blob,
    decode_batches,
    encode_batch,
    int16,
    int32,
    int64,
    string,
)
from qa.servers import TIMEOUT_SECONDS

TIMEOUT_MS = TIMEOUT_SECONDS * 1000
MAX_FETCH_BYTES = 1 << 20
ALL_REPLICAS = -1
EARLIEST = -2
# The key of the control record that aborts a transaction.
ABORT_MARKER = "\0\0\0\0"
# The longest session that the broker permits.
SESSION_TIMEOUT_MS = 1_800_000


class Api(Enum):
    """The key of each API, and the version that this client sends."""

    PRODUCE = (0, 3)
    ADDING_PRODUCE = (0, 12)
    FETCH = (1, 4)
    LIST_OFFSETS = (2, 1)
    METADATA = (3, 0)
    OFFSET_COMMIT = (8, 2)
    FLEXIBLE_OFFSET_COMMIT = (8, 9)
    OFFSET_FETCH = (9, 1)
    FIND_COORDINATOR = (10, 1)
    JOIN_GROUP = (11, 0)
    LEAVE_GROUP = (13, 0)
    SYNC_GROUP = (14, 0)
    LIST_GROUPS = (16, 5)
    SASL_HANDSHAKE = (17, 1)
    CREATE_TOPICS = (19, 2)
    INIT_PRODUCER_ID = (22, 0)
    ADD_PARTITIONS_TO_TXN = (24, 0)
    ADD_OFFSETS_TO_TXN = (25, 0)
    END_TXN = (26, 0)
    END_EPOCH = (26, 5)
    TXN_OFFSET_COMMIT = (28, 0)
    DESCRIBE_CONFIGS = (32, 1)
    SASL_AUTHENTICATE = (36, 0)
    CONSUMER_GROUP_HEARTBEAT = (68, 0)


class Isolation(Enum):
    READ_UNCOMMITTED = b"\0"
    READ_COMMITTED = b"\1"


class CoordinatorType(Enum):
    GROUP = b"\0"
    TRANSACTION = b"\1"


class KafkaError(Exception):
    """An error code in a response, or a partition without a leader."""


@dataclass
class Partition:
    topic: str
    index: int

    def with_fields(self, fields: bytes) -> bytes:
        """Returns the list of topics and partitions of a request."""
        return array([string(self.topic) + array([int32(self.index) + fields])])


@dataclass
class Member:
    coordinator_port: int
    group: str
    generation: int
    id: str

    def encode(self) -> bytes:
        return string(self.group) + int32(self.generation) + string(self.id)


def call(port: int, api: Api, body: bytes) -> Reader:
    with socket.create_connection(("127.0.0.1", port), TIMEOUT_SECONDS) as connection:
        return exchange(connection, api, body)


def exchange(connection: socket.socket, api: Api, body: bytes) -> Reader:
    key, version = api.value
    correlation_id = 1
    request = int16(key) + int16(version) + int32(correlation_id) + string("fixture") + body
    connection.sendall(blob(request))
    with connection.makefile("rb") as stream:
        response = Reader(stream.read(int.from_bytes(stream.read(4))))
    if response.int32() != correlation_id:
        raise ConnectionError(f"the broker did not respond to {api.name}")
    return response


def check_error(response: Reader) -> None:
    if code := response.int16():
        raise KafkaError(f"error code {code}")


def enter_partition(response: Reader) -> None:
    """Skips to the fields of the only partition in a list of topics and partitions."""
    _topic_count = response.int32()
    _topic = response.string()
    _partition_count = response.int32()
    _index = response.int32()


def create_topic(port: int, name: str, partitions: int, settings: dict[str, str]) -> None:
    default_replication_factor = NONE
    assignments = array([])
    configs = array([string(key) + string(value) for key, value in settings.items()])
    topic = string(name) + int32(partitions) + int16(default_replication_factor) + assignments + configs
    validate_only = b"\0"
    response = call(port, Api.CREATE_TOPICS, array([topic]) + int32(TIMEOUT_MS) + validate_only)
    _throttle_ms = response.int32()
    _topic_count = response.int32()
    _topic = response.string()
    check_error(response)


def topic_settings(port: int, name: str, keys: list[str]) -> dict[str, str]:
    topic_resource = b"\2"
    include_synonyms = b"\0"
    resource = topic_resource + string(name) + array([string(key) for key in keys])
    response = call(port, Api.DESCRIBE_CONFIGS, array([resource]) + include_synonyms)
    _throttle_ms = response.int32()
    _resource_count = response.int32()
    check_error(response)
    _message = response.string()
    _resource_type = response.int8()
    _name = response.string()
    settings = {}
    for _ in range(response.int32()):
        key = response.string()
        settings[key] = response.string()
        _is_read_only = response.int8()
        _source = response.int8()
        _is_sensitive = response.int8()
        _synonym_count = response.int32()
    return settings


def leader_port(port: int, partition: Partition) -> int:
    response = call(port, Api.METADATA, array([string(partition.topic)]))
    ports = {}
    for _ in range(response.int32()):
        node_id = response.int32()
        _host = response.string()
        ports[node_id] = response.int32()
    _topic_count = response.int32()
    check_error(response)
    _topic = response.string()
    for _ in range(response.int32()):
        _error_code = response.int16()
        index = response.int32()
        leader = response.int32()
        _replicas = response.array(response.int32)
        _in_sync_replicas = response.array(response.int32)
        if index == partition.index and leader in ports:
            return ports[leader]
    raise KafkaError(f"{partition} has no leader")


def produce(port: int, partition: Partition, records: list[Record]) -> None:
    """Sends the first batch of a new idempotent producer."""
    port = leader_port(port, partition)
    transactional_id = string(None)
    response = call(port, Api.INIT_PRODUCER_ID, transactional_id + int32(TIMEOUT_MS))
    _throttle_ms = response.int32()
    check_error(response)
    batch = encode_batch(records, producer_id=response.int64(), base_sequence=0)
    send_batch(port, partition, batch, transactional_id=None)


def send_batch(port: int, partition: Partition, batch: bytes, transactional_id: str | None) -> None:
    request = string(transactional_id) + int16(ALL_REPLICAS) + int32(TIMEOUT_MS) + partition.with_fields(blob(batch))
    response = call(port, Api.PRODUCE, request)
    enter_partition(response)
    check_error(response)


def offset_at(port: int, partition: Partition, timestamp: int) -> int:
    replica_id = int32(NONE)
    request = replica_id + partition.with_fields(int64(timestamp))
    response = call(leader_port(port, partition), Api.LIST_OFFSETS, request)
    enter_partition(response)
    check_error(response)
    _timestamp = response.int64()
    return response.int64()


def fetch_all(port: int, partition: Partition, isolation: Isolation = Isolation.READ_UNCOMMITTED) -> list[Record]:
    """Returns the records, so that the result does not depend on how the broker batches or compresses them."""
    offset = offset_at(port, partition, EARLIEST)
    port = leader_port(port, partition)
    records: list[Record] = []
    while True:
        fetched, next_offset = fetch(port, partition, offset, isolation)
        if next_offset == offset:
            return records
        records += fetched
        offset = next_offset


def fetch(port: int, partition: Partition, offset: int, isolation: Isolation) -> tuple[list[Record], int]:
    """Returns the records that a consumer would see, and the offset of the next fetch."""
    replica_id = int32(NONE)
    max_wait_ms = int32(0)
    min_bytes = int32(0)
    request = replica_id + max_wait_ms + min_bytes + int32(MAX_FETCH_BYTES) + isolation.value
    response = call(port, Api.FETCH, request + partition.with_fields(int64(offset) + int32(MAX_FETCH_BYTES)))
    _throttle_ms = response.int32()
    enter_partition(response)
    check_error(response)
    _high_watermark = response.int64()
    _last_stable_offset = response.int64()
    aborted = response.array(lambda: (response.int64(), response.int64()))
    records = []
    for batch in decode_batches(response.blob()):
        started = [(producer, first) for producer, first in aborted if first <= batch.last_offset]
        own_aborted = [(producer, first) for producer, first in started if producer == batch.producer_id]
        if batch.attributes & CONTROL:
            if any(record.key == ABORT_MARKER for record in batch.records):
                aborted = [transaction for transaction in aborted if transaction not in own_aborted]
        elif not own_aborted:
            # A batch may start before the requested offset.
            records += [record for record in batch.records if record.offset >= offset]
        offset = max(offset, batch.last_offset + 1)
    return records, offset


def coordinator_port(port: int, key: str, key_type: CoordinatorType = CoordinatorType.GROUP) -> int:
    response = call(port, Api.FIND_COORDINATOR, string(key) + key_type.value)
    _throttle_ms = response.int32()
    check_error(response)
    _message = response.string()
    _node_id = response.int32()
    _host = response.string()
    return response.int32()


def join(port: int, group: str, partition: Partition) -> Member:
    """Joins an empty group, and assigns the partition to the new member."""
    port = coordinator_port(port, group)
    version = int16(0)
    user_data = blob(b"")
    subscription = version + array([string(partition.topic)]) + user_data
    new_member_id = string("")
    request = string(group) + int32(SESSION_TIMEOUT_MS) + new_member_id + string("consumer")
    response = call(port, Api.JOIN_GROUP, request + array([string("range") + blob(subscription)]))
    check_error(response)
    generation = response.int32()
    _protocol = response.string()
    _leader = response.string()
    member = Member(port, group, generation, response.string())
    assignment = version + partition.with_fields(b"") + user_data
    check_error(call(port, Api.SYNC_GROUP, member.encode() + array([string(member.id) + blob(assignment)])))
    return member


def commit(member: Member, partition: Partition, offset: int, metadata: str) -> None:
    default_retention = int64(NONE)
    request = member.encode() + default_retention + partition.with_fields(int64(offset) + string(metadata))
    response = call(member.coordinator_port, Api.OFFSET_COMMIT, request)
    enter_partition(response)
    check_error(response)


def leave(member: Member) -> None:
    check_error(call(member.coordinator_port, Api.LEAVE_GROUP, string(member.group) + string(member.id)))


def committed(port: int, group: str, partition: Partition) -> dict[str, Any]:
    response = call(coordinator_port(port, group), Api.OFFSET_FETCH, string(group) + partition.with_fields(b""))
    enter_partition(response)
    offset = response.int64()
    metadata = response.string()
    check_error(response)
    return {"offset": offset, "metadata": metadata}
