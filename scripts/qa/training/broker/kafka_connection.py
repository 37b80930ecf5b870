"""A persistent Kafka connection. Produce and Fetch use flexible versions, as current clients do."""

from qa.compatibility.protocols import kafka
from qa.compatibility.protocols.kafka import Api, CoordinatorType, Isolation, Partition
from qa.compatibility.protocols.kafka_encoding import (
    NONE,
    Reader,
    array,
    blob,
    compact_array,
    compact_string,
    int16,
    int32,
    int64,
    string,
)

from ..cluster import TrainingError
from ..driver import Client, expect, next_turn
from ..grpc import varint as unsigned_varint

# The key and the version of the APIs that `Api` lacks.
PRODUCE = (0, 9)
FETCH = (1, 12)
HEARTBEAT = (12, 0)
SASL_HANDSHAKE = (17, 1)
SASL_AUTHENTICATE = (36, 0)
NO_TAGGED_FIELDS = b"\0"
FETCH_WAIT_MS = 20_000
FETCH_BYTES = 32_768


def check_error(response: Reader, what: str) -> None:
    if code := response.int16():
        raise TrainingError(f"{what} returned the Kafka error code {code}")


def flexible_partition(partition: Partition, fields: bytes) -> bytes:
    partitions = compact_array([int32(partition.index) + fields + NO_TAGGED_FIELDS])
    return compact_array([compact_string(partition.topic) + partitions + NO_TAGGED_FIELDS])


def enter_flexible_partition(response: Reader) -> None:
    _topic_count = response.compact_length()
    _topic = response.compact_string()
    _partition_count = response.compact_length()
    _index = response.int32()


def read_compact_bytes(response: Reader) -> bytes:
    size = 0
    for shift in range(0, 35, 7):
        (byte,) = response.stream.read(1)
        size |= (byte & 0x7F) << shift
        if byte < 0x80:
            break
    return response.stream.read(max(size - 1, 0))


class Connection:
    def __init__(self, client: Client, port: int) -> None:
        self.client = client
        self.socket = client.connect(port)
        self.input = client.resources.enter_context(self.socket.makefile("rb"))
        self.correlation_id = 0

    @staticmethod
    async def open(client: Client, port: int | None = None) -> Connection:
        connection = Connection(client, port or client.node().port("kafka.listen"))
        if token := client.cluster.token:
            check_error(await connection.call(SASL_HANDSHAKE, string("PLAIN")), "SaslHandshake")
            credentials = blob(f"\0training\0{token}".encode())
            check_error(await connection.call(SASL_AUTHENTICATE, credentials), "SaslAuthenticate")
        return connection

    def send(self, api: tuple[int, int], body: bytes) -> None:
        key, version = api
        self.correlation_id += 1
        header = int16(key) + int16(version) + int32(self.correlation_id) + string(self.client.name)
        self.socket.sendall(blob(header + body))

    async def receive(self) -> Reader:
        await next_turn()
        response = Reader(self.input.read(int.from_bytes(self.input.read(4))))
        expect("the correlation ID of a Kafka response", response.int32(), self.correlation_id)
        return response

    async def call(self, api: tuple[int, int], body: bytes) -> Reader:
        self.send(api, body)
        return await self.receive()

    async def call_throttled(self, api: Api, body: bytes) -> Reader:
        """Returns the response after its throttle time."""
        response = await self.call(api.value, body)
        _throttle_ms = response.int32()
        return response

    async def open_leader(self, partition: Partition) -> Connection:
        response = await self.call(Api.METADATA.value, array([string(partition.topic)]))
        ports = {}
        for _ in range(response.int32()):
            node_id = response.int32()
            _host = response.string()
            ports[node_id] = response.int32()
        _topic_count = response.int32()
        check_error(response, "Metadata")
        _topic = response.string()
        for _ in range(response.int32()):
            _error_code = response.int16()
            index = response.int32()
            leader = response.int32()
            _replicas = response.array(response.int32)
            _in_sync_replicas = response.array(response.int32)
            if index == partition.index and leader in ports:
                return await Connection.open(self.client, ports[leader])
        raise TrainingError(f"{partition} has no leader")

    async def open_coordinator(self, key: str, key_type: CoordinatorType) -> Connection:
        response = await self.call_throttled(Api.FIND_COORDINATOR, string(key) + key_type.value)
        check_error(response, "FindCoordinator")
        _message = response.string()
        _node_id = response.int32()
        _host = response.string()
        return await Connection.open(self.client, response.int32())

    async def produce(self, partition: Partition, batch: bytes, transactional_id: str | None = None) -> int:
        """Returns the offset of the first record."""
        request = compact_string(transactional_id) + int16(kafka.ALL_REPLICAS) + int32(kafka.TIMEOUT_MS)
        request += flexible_partition(partition, unsigned_varint(len(batch) + 1) + batch)
        response = await self.call(PRODUCE, NO_TAGGED_FIELDS + request + NO_TAGGED_FIELDS)
        _header_tagged_fields = response.int8()
        enter_flexible_partition(response)
        check_error(response, "Produce")
        return response.int64()

    def send_fetch(self, partition: Partition, offset: int, isolation: Isolation = Isolation.READ_UNCOMMITTED) -> None:
        replica_id = int32(NONE)
        min_bytes = int32(1)
        no_session = int32(0) + int32(NONE)
        request = replica_id + int32(FETCH_WAIT_MS) + min_bytes + int32(FETCH_BYTES) + isolation.value + no_session
        leader_epoch = int32(NONE)
        last_fetched_epoch = int32(NONE)
        log_start_offset = int64(NONE)
        fields = leader_epoch + int64(offset) + last_fetched_epoch + log_start_offset + int32(FETCH_BYTES)
        forgotten_topics = compact_array([])
        rack = compact_string("")
        request += flexible_partition(partition, fields) + forgotten_topics + rack
        self.send(FETCH, NO_TAGGED_FIELDS + request + NO_TAGGED_FIELDS)

    async def receive_fetch(self) -> bytes:
        """Returns the record batches, of which there must be at least one."""
        response = await self.receive()
        _header_tagged_fields = response.int8()
        _throttle_ms = response.int32()
        check_error(response, "Fetch")
        _session_id = response.int32()
        enter_flexible_partition(response)
        check_error(response, "Fetch")
        _high_watermark = response.int64()
        _last_stable_offset = response.int64()
        _log_start_offset = response.int64()
        for _ in range(response.compact_length()):
            _aborted_producer_id = response.int64()
            _first_offset = response.int64()
            _tagged_fields = response.int8()
        _preferred_replica = response.int32()
        batches = read_compact_bytes(response)
        if not batches:
            raise TrainingError("Fetch returned no records")
        return batches
