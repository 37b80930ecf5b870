"""Records and consumer groups that Kafka clients have stored in the broker."""

from pathlib import Path
from typing import Any

from qa.compatibility.fixtures import Fixture
from qa.compatibility.protocols import kafka
from qa.compatibility.protocols.kafka_encoding import ENCODING, Record
from qa.compatibility.reads import Read, until_served
from qa.compatibility.workloads.broker import SNAPSHOT_WAIT_SECONDS
from qa.compatibility.workloads.common import (
    BINARY,
    PORT,
    TEXT,
    Recorded,
    backup,
    gets,
    has_snapshots,
    names,
    raft_cluster,
    save_backup,
)
from qa.servers import running, succeed, wait_until

KAFKA = PORT + 50
# The fixture must keep its consumer groups in every year in which it is opened.
OFFSETS_RETENTION_SECONDS = 4_000_000_000
TIMESTAMP = 1_700_000_000_000
BINARY_TEXT = BINARY.decode(ENCODING)

# Only a Kafka client can give a topic a name with capital letters.
ORDERS = [kafka.Partition("Orders_v1", index) for index in range(2)]
COMPACTED = kafka.Partition("latest", 0)


def listener(port: int) -> str:
    return f'[kafka]\nlisten = ["127.0.0.1:{port}"]\noffsets_retention_seconds = {OFFSETS_RETENTION_SECONDS}\n'


def write(suffix: str) -> None:
    records = [
        Record("alice", suffix, TIMESTAMP, [["content-type", "text/plain"], ["origin", suffix]]),
        Record(None, BINARY_TEXT, TIMESTAMP - 5),
        Record(BINARY_TEXT[100:], None, TIMESTAMP + 5, [["twice", "1"], ["twice", None], ["binary", BINARY_TEXT]]),
        Record("", "", TIMESTAMP),
    ]
    for partition in ORDERS:
        produce(partition, records)
    produce(COMPACTED, [Record(suffix, "value", TIMESTAMP)])
    succeed(PORT, "POST", f"/v1/topics/{ORDERS[0].topic}/messages", b"over REST", TEXT | {"x-key": "alice"})
    member = until_served(lambda: kafka.join(KAFKA, f"stopped-{suffix}", ORDERS[0]))
    kafka.commit(member, ORDERS[0], 3, suffix)
    kafka.leave(member)
    member = until_served(lambda: kafka.join(KAFKA, f"running-{suffix}", ORDERS[1]))
    kafka.commit(member, ORDERS[1], 2, "")


def produce(partition: kafka.Partition, records: list[Record]) -> None:
    until_served(lambda: kafka.produce(KAFKA, partition, records))


def read(operation: str, partition: kafka.Partition, **arguments: Any) -> Read:
    return Read(KAFKA, "KAFKA", operation, {"topic": partition.topic, "partition": partition.index, **arguments})


def cluster(directory: Path) -> Recorded:
    nodes = raft_cluster("broker")
    for index, node in enumerate(nodes):
        node.settings += listener(KAFKA + index)
    with running(nodes, directory):
        until_served(lambda: kafka.create_topic(KAFKA, ORDERS[0].topic, len(ORDERS), {"retention.bytes": "1000000"}))
        kafka.create_topic(KAFKA, COMPACTED.topic, 1, {"cleanup.policy": "compact"})
        write("old")
    with running(nodes, directory):
        # The catalog, three partitions and at least one shard of the consumer groups.
        wait_until("each group has a snapshot", lambda: has_snapshots(nodes, directory, 5), SNAPSHOT_WAIT_SECONDS)
        write("new")
        save_backup(directory)
    reads = [read("fetch", partition) for partition in (*ORDERS, COMPACTED)]
    topic = f"/v1/topics/{ORDERS[0].topic}"
    reads += gets(PORT, topic, f"{topic}/messages?partition=0&from=earliest")
    for suffix in ("old", "new"):
        reads.append(read("committed", ORDERS[0], group=f"stopped-{suffix}"))
        reads.append(read("committed", ORDERS[1], group=f"running-{suffix}"))
        reads += gets(PORT, f"/v1/consumer-groups/stopped-{suffix}")
    fixture = Fixture(nodes, reads, write=read("produce", ORDERS[0]))
    yield "kafka", (fixture, names(nodes))
    yield "kafka-backup", backup(fixture, listener(KAFKA))
