"""Broker version 14: the suspension, waiting dead letters, plugin exchanges, virtual hosts and restored shares."""

from dataclasses import replace
from pathlib import Path

from qa.compatibility.fixtures import Fixture
from qa.compatibility.protocols import amqp, kafka
from qa.compatibility.protocols.kafka_encoding import Record
from qa.compatibility.reads import Read, until_served
from qa.compatibility.workloads import kafka as kafka_workload
from qa.compatibility.workloads.archives import archive, archiving
from qa.compatibility.workloads.broker import SNAPSHOT_WAIT_SECONDS, settle
from qa.compatibility.workloads.common import (
    PORT,
    TEXT,
    Archived,
    Recorded,
    backup,
    gets,
    has_snapshots,
    names,
    raft_cluster,
    run,
    save_backup,
)
from qa.servers import Node, running, succeed, wait_until

AMQP = PORT + 60
# The objects of the first phase are in snapshots, and those of the second one only in the log.
PHASES = ("old", "new")
# The catalog, two partitions and seven queues.
RAFT_GROUPS = 10
VIRTUAL_HOST = "shop"
RECEIVE = {"max": 1, "wait_seconds": 30}


def listeners(index: int) -> str:
    return kafka_workload.listener(kafka_workload.KAFKA + index) + f'[amqp]\nlisten = ["127.0.0.1:{AMQP + index}"]\n'


def send(path: str, body: bytes, headers: dict[str, str] | None = None) -> None:
    succeed(PORT, "POST", f"{path}/messages", body, TEXT | (headers or {}))


def block_dead_letter(source: str) -> None:
    """Leaves a dead letter in the outbox of `source`, because its destination is full."""
    destination = f"/v1/queues/{source}-dead"
    succeed(PORT, "PUT", destination, {"capacity": {"messages": 1}})
    send(destination, b"first")
    succeed(PORT, "PUT", f"/v1/queues/{source}", {"max_deliveries": 1, "dead_letter": f"{source}-dead"})
    send(f"/v1/queues/{source}", b"waiting")
    settle(f"/v1/queues/{source}", "receive", "nack")


def write_exchanges(phase: str) -> None:
    queue = f"delayed-{phase}"
    with amqp.connect(AMQP) as channel:
        channel.declare_queue(queue, {"x-queue-type": "quorum"})
        channel.declare_exchange(f"later-{phase}", "x-delayed-message", {"x-delayed-type": "fanout"})
        channel.declare_exchange(f"jms-{phase}", "x-jms-topic")
        channel.bind(amqp.Method.QUEUE_BIND, queue, f"later-{phase}", "", {})
        channel.bind(amqp.Method.QUEUE_BIND, queue, f"jms-{phase}", "", {"rjms_erlang_selector": "true."})
    send(f"/v1/exchanges/later-{phase}", b"deferred", {"x-attr-x-delay": "1", "idempotency-key": phase})
    with amqp.connect(AMQP, VIRTUAL_HOST) as channel:
        channel.declare_queue(f"owned-{phase}")
        channel.publish("", f"owned-{phase}", amqp.properties("text/plain", {}), b"owned")


def write_recreated_topic(phase: str) -> None:
    """A topic that a Kafka client creates again starts at offset 0."""
    topic = f"again-{phase}"
    succeed(PORT, "PUT", f"/v1/topics/{topic}", {})
    succeed(PORT, "DELETE", f"/v1/topics/{topic}")
    until_served(lambda: kafka.create_topic(kafka_workload.KAFKA, topic, 1, {}))
    kafka_workload.produce(kafka.Partition(topic, 0), [Record("key", phase, kafka_workload.TIMESTAMP)])


def hand_over_delivery(phase: str) -> None:
    """A leader that transfers a queue records which messages it has delivered."""
    queue = f"/v1/queues/handed-over-{phase}"
    succeed(PORT, "PUT", queue, {"ack_deadline_seconds": 2})
    send(queue, b"delivered")
    succeed(PORT, "POST", f"{queue}/receive", RECEIVE)
    leader = succeed(PORT, "GET", queue).json()["placement"]["leader"]
    succeed(PORT, "POST", "/v1/cluster/transfer", {"from": leader})


def write(phase: str) -> None:
    succeed(PORT, "PUT", f"/v1/topics/expired-{phase}", {"retention": {"seconds": 1}})
    send(f"/v1/topics/expired-{phase}", b"kept by the suspension", {"idempotency-key": phase})
    block_dead_letter(f"outbox-{phase}")
    block_dead_letter(f"retired-{phase}")
    succeed(PORT, "DELETE", f"/v1/queues/retired-{phase}")
    write_exchanges(phase)
    write_recreated_topic(phase)
    hand_over_delivery(phase)


def receive(queue: str) -> Read:
    volatile = ["ack_id", "ack_deadline", "delivery", "published_at", "moved_at"]
    return Read(PORT, "POST", f"/v1/queues/{queue}/receive", RECEIVE, volatile=volatile)


def reads() -> list[Read]:
    listed = gets(PORT, "/v1/cluster/suspension", "/v1/exchanges", "/v1/bindings")
    for phase in PHASES:
        listed += gets(PORT, *(f"/v1/topics/{name}-{phase}/messages?from=earliest" for name in ("expired", "again")))
        listed.append(kafka_workload.read("fetch", kafka.Partition(f"again-{phase}", 0)))
        for queue in (f"delayed-{phase}", f"{VIRTUAL_HOST}.owned-{phase}"):
            listed += gets(PORT, f"/v1/queues/{queue}", f"/v1/queues/{queue}/peek")
        listed.append(receive(f"handed-over-{phase}"))
        for destination in (f"outbox-{phase}-dead", f"retired-{phase}-dead"):
            listed.append(receive(destination))
            more_space = {"capacity": {"messages": 2}}
            listed.append(
                Read(PORT, "PATCH", f"/v1/queues/{destination}", more_space, volatile=["stats", "etag", "pinned_bytes"])
            )
            listed.append(receive(destination))
    return listed


def with_flags(archived: Archived, *flags: str) -> Archived:
    fixture, files = archived
    return replace(fixture, restore=[*fixture.restore, *flags]), files


def restore_shares(nodes: list[Node], directory: Path) -> list[Node]:
    """Restores the saved backup on three new brokers, which have a seed until their first start."""
    shares = [replace(node, name=f"share-{index + 1}", settings=listeners(index)) for index, node in enumerate(nodes)]
    members = ",".join(f"{node.name}=http://127.0.0.1:{node.port + 1}" for node in shares)
    for node in shares:
        flags = ["--data-dir", node.name, "--name", node.name, "--initial-cluster", members, "--suspend"]
        run(["quartet-broker", "restore", "--from", "backup", *flags], directory)
    return shares


def cluster(directory: Path) -> Recorded:
    nodes = raft_cluster("broker")
    for index, node in enumerate(nodes):
        node.settings += listeners(index)
    with running(nodes, directory):
        succeed(PORT, "POST", "/v1/cluster/suspend/all")
        write("old")
    with running(nodes, directory):
        wait_until(
            "each group has a snapshot", lambda: has_snapshots(nodes, directory, RAFT_GROUPS), SNAPSHOT_WAIT_SECONDS
        )
        with archiving(nodes, directory):
            write("new")
        save_backup(directory)
    fixture = Fixture(nodes, reads(), write=Read(PORT, "POST", "/v1/queues/outbox-old/messages", "value"))
    yield "broker-outbox", (fixture, names(nodes))
    yield "broker-outbox-backup", with_flags(backup(fixture, listeners(0)), "--suspend")
    yield "broker-outbox-archive", with_flags(archive(fixture, listeners(0)), "--", "--suspend")
    shares = restore_shares(nodes, directory)
    yield "broker-shares", (replace(fixture, nodes=shares), names(shares))
