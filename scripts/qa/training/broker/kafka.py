"""The Kafka protocol: producers, consumers in groups, and transactions."""

from functools import partial

from qa.compatibility.protocols import kafka
from qa.compatibility.protocols.kafka import Api, CoordinatorType, Isolation, Partition
from qa.compatibility.protocols.kafka_encoding import (
    GZIP,
    NONE,
    TRANSACTIONAL,
    Reader,
    array,
    blob,
    int16,
    int32,
    int64,
    string,
)

from ..driver import Client, retry
from ..http1 import Http1
from ..plan import Load
from .kafka_batches import Producer, Records, generate_records
from .kafka_connection import HEARTBEAT, Connection, check_error
from .rest import create

PARTITIONS = 3
RECORD_COUNTS = (1, 1, 1, 2, 5, 12, 40)
CODECS = ("lz4", "snappy", "zstd")
COMMIT = b"\1"
ABORT = b"\0"


def record_sets(client: Client, codec: int = 0) -> list[Records]:
    return [generate_records(client.random, count, codec) for count in RECORD_COUNTS]


async def open_leader(client: Client, partition: Partition) -> Connection:
    bootstrap = await Connection.open(client)
    return await retry(partial(bootstrap.open_leader, partition))


async def open_coordinator(client: Client, key_type: CoordinatorType) -> Connection:
    bootstrap = await Connection.open(client)
    return await retry(partial(bootstrap.open_coordinator, client.name, key_type))


async def init_producer(connection: Connection, transactional_id: str | None = None) -> Producer:
    response = await connection.call_throttled(Api.INIT_PRODUCER_ID, string(transactional_id) + int32(kafka.TIMEOUT_MS))
    check_error(response, "InitProducerId")
    return Producer(id=response.int64(), epoch=response.int16(), sequence=0)


async def shared_partition(client: Client, topic: str) -> Partition:
    await create(Http1(client), f"/v1/topics/{topic}", {"partitions": PARTITIONS})
    return Partition(topic, client.index % PARTITIONS)


async def produces(client: Client) -> None:
    """Half of the producers are idempotent, and one in eight compresses with gzip."""
    partition = await shared_partition(client, "kafka-events")
    leader = await open_leader(client, partition)
    choices = record_sets(client, GZIP if client.index % 8 == 1 else 0)
    if client.index % 2 == 0:
        producer = await retry(partial(init_producer, leader))
        for _ in client.rounds:
            await leader.produce(partition, producer.encode_batch(client.random.choice(choices)))
    else:
        batches = [Producer().encode_batch(records) for records in choices]
        for _ in client.rounds:
            await leader.produce(partition, client.random.choice(batches))


async def compressed_produces(client: Client) -> None:
    """Python lacks these codecs, so the broker compresses a batch that the producer then sends again."""
    codec = CODECS[client.index % len(CODECS)]
    partition = Partition(f"kafka-{codec}", 0)
    http = Http1(client)
    await create(http, f"/v1/topics/{partition.topic}", {"settings": {"compression.type": codec}})
    leader = await open_leader(client, partition)
    uncompressed = Producer().encode_batch(generate_records(client.random, 12))
    leader.send_fetch(partition, await leader.produce(partition, uncompressed))
    fetched = Reader(await leader.receive_fetch())
    _base_offset = fetched.int64()
    compressed = int64(0) + blob(fetched.blob())
    for number in client.rounds:
        offset = await leader.produce(partition, compressed if number % 8 else uncompressed)
        if number % 8 == 0:
            await http.call("GET", f"/v1/topics/{partition.topic}/messages?partition=0&from={offset}&limit=12")


async def join_group(coordinator: Connection, group: str, partition: Partition) -> bytes:
    """Returns the fields that identify the only member of the group in its requests."""
    version = int16(0)
    user_data = blob(b"")
    subscription = version + array([string(partition.topic)]) + user_data
    new_member_id = string("")
    request = string(group) + int32(kafka.SESSION_TIMEOUT_MS) + new_member_id + string("consumer")
    response = await coordinator.call(Api.JOIN_GROUP.value, request + array([string("range") + blob(subscription)]))
    check_error(response, "JoinGroup")
    generation = response.int32()
    _protocol = response.string()
    _leader = response.string()
    member_id = string(response.string())
    member = string(group) + int32(generation) + member_id
    assignment = version + partition.with_fields(b"") + user_data
    response = await coordinator.call(Api.SYNC_GROUP.value, member + array([member_id + blob(assignment)]))
    check_error(response, "SyncGroup")
    return member


async def consumers(client: Client) -> None:
    partition = await shared_partition(client, "kafka-orders")
    producer = await open_leader(client, partition)
    consumer = await open_leader(client, partition)
    coordinator = await open_coordinator(client, CoordinatorType.GROUP)
    member = await retry(partial(join_group, coordinator, client.name, partition))
    batches = [Producer().encode_batch(records) for records in record_sets(client)]
    offset = await producer.produce(partition, batches[0])
    for number in client.rounds:
        # The first fetch is at the end of the partition, where it may wait for records. The second reads old ones.
        consumer.send_fetch(partition, offset + 1)
        offset = await producer.produce(partition, client.random.choice(batches))
        await consumer.receive_fetch()
        consumer.send_fetch(partition, client.random.randint(0, offset))
        await consumer.receive_fetch()
        if number % 2 == 0:
            default_retention = int64(NONE)
            request = member + default_retention + partition.with_fields(int64(offset) + string(""))
            response = await coordinator.call(Api.OFFSET_COMMIT.value, request)
            kafka.enter_partition(response)
            check_error(response, "OffsetCommit")
        else:
            check_error(await coordinator.call(HEARTBEAT, member), "Heartbeat")


async def transactions(client: Client) -> None:
    partition = await shared_partition(client, "kafka-ledger")
    leader = await open_leader(client, partition)
    coordinator = await open_coordinator(client, CoordinatorType.TRANSACTION)
    producer = await retry(partial(init_producer, coordinator, client.name))
    identity = string(client.name) + int64(producer.id) + int16(producer.epoch)
    choices = record_sets(client)

    async def add_partition() -> None:
        response = await coordinator.call_throttled(Api.ADD_PARTITIONS_TO_TXN, identity + partition.with_fields(b""))
        kafka.enter_partition(response)
        check_error(response, "AddPartitionsToTxn")

    for number in client.rounds:
        # The coordinator rejects the request while it writes the markers of the previous transaction.
        await retry(add_partition)
        batch = producer.encode_batch(client.random.choice(choices), TRANSACTIONAL)
        await leader.produce(partition, batch, client.name)
        outcome = ABORT if number % 16 == 1 else COMMIT
        check_error(await coordinator.call_throttled(Api.END_TXN, identity + outcome), "EndTxn")
        leader.send_fetch(partition, 0, Isolation.READ_COMMITTED)
        await leader.receive_fetch()


LOADS = [
    Load("kafka-produces", produces, 12_000, clients=24),
    Load("kafka-compression", compressed_produces, 1_500, clients=6),
    Load("kafka-consumers", consumers, 3_000, clients=12),
    Load("kafka-transactions", transactions, 1_000, clients=8),
]
