"""Broker version 12: exchanges, bindings, forwarding subscriptions, wide names, queue options and AMQP messages."""

from pathlib import Path
from typing import Any
from urllib.parse import quote

from qa.compatibility.fixtures import Fixture
from qa.compatibility.protocols import amqp
from qa.compatibility.protocols.amqp import Method
from qa.compatibility.reads import Read, until_served
from qa.compatibility.workloads.archives import archive, archiving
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

AMQP = PORT + 50
# The objects of the first phase are in snapshots, and those of the second one only in the log.
PHASES = ("old", "new")
HEADERS = {"format": "pdf", "pages": 3, "ratio": 0.5, "none": None, "raw": b"\xff", "list": [True, {"key": "value"}]}
# The catalog, a partition and three queues.
RAFT_GROUPS = 5


def listener(port: int) -> str:
    return f'[amqp]\nlisten = ["127.0.0.1:{port}"]\n'


def queues(phase: str) -> dict[str, dict[str, Any]]:
    """Returns the arguments of the work queue, of its dead-letter queue, and of a queue with a length limit."""
    work = {"x-max-priority": 5, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": f"dead-{phase}"}
    return {
        f"w1@host/größe {phase}": work | {"x-single-active-consumer": True},
        f"dead-{phase}": {"x-queue-type": "quorum"},
        f"latest-{phase}": {"x-max-length": 2},
    }


def declare(channel: amqp.Channel, phase: str) -> None:
    work, _dead, latest = queues(phase)
    for queue, arguments in queues(phase).items():
        channel.declare_queue(queue, arguments)
    channel.declare_exchange(f"Shop:{phase}", "topic", {"alternate-exchange": f"unrouted-{phase}"})
    channel.declare_exchange(f"unrouted-{phase}", "fanout")
    channel.declare_exchange(f"reports-{phase}", "headers")
    channel.bind(Method.EXCHANGE_BIND, f"reports-{phase}", f"Shop:{phase}", "report.#", {})
    channel.bind(Method.QUEUE_BIND, work, f"reports-{phase}", "", {"x-match": "all", "format": "pdf", "pages": 3})
    channel.bind(Method.QUEUE_BIND, latest, f"unrouted-{phase}", "", {})
    succeed(PORT, "PUT", f"/v1/topics/audit-{phase}", {})
    binding = {"destination_type": "topic", "destination": f"audit-{phase}", "routing_key": "audit"}
    succeed(PORT, "POST", f"/v1/exchanges/Shop:{phase}/bindings", binding)
    forward = {"exchange": f"unrouted-{phase}", "routing_key": "forwarded"}
    succeed(PORT, "PUT", f"/v1/topics/audit-{phase}/subscriptions/relay", {"forward": forward})


def write(phase: str) -> None:
    work, dead, _latest = queues(phase)
    with amqp.connect(AMQP) as channel:
        declare(channel, phase)
        for priority, body in ((200, b"acked"), (4, b"rejected"), (1, BINARY), (2, b"")):
            channel.publish(f"Shop:{phase}", "report.daily", amqp.properties("text/csv", HEADERS, priority), body)
        for body in (b"dropped", b"dropped too", b"kept"):
            channel.publish(f"Shop:{phase}", "unbound", amqp.properties("text/plain", {}), body)
        channel.publish(f"Shop:{phase}", "audit", amqp.properties("text/plain", HEADERS), b"audited")
        for settle in (channel.ack, channel.reject):
            message = channel.get(work)
            if message is None:
                raise RuntimeError(f"{work} is empty")
            settle(message)
        wait_until("the message is a dead letter", lambda: channel.declare_queue(dead, queues(phase)[dead]) == 1)
    succeed(PORT, "POST", f"/v1/queues/{quote(work, safe='')}/messages", b"over REST", TEXT)
    subscription = f"/v1/topics/audit-{phase}/subscriptions/relay"
    wait_until("the message is forwarded", lambda: succeed(PORT, "GET", subscription).json()["stats"]["acked"] == 1)


def reads() -> list[Read]:
    listed = gets(PORT, "/v1/exchanges", "/v1/bindings")
    for phase in PHASES:
        topic = f"/v1/topics/audit-{phase}"
        listed += gets(PORT, f"{topic}/messages?from=earliest", f"{topic}/subscriptions/relay")
        for queue, arguments in queues(phase).items():
            listed += gets(PORT, f"/v1/queues/{quote(queue, safe='')}")
            listed.append(Read(AMQP, "AMQP", "drain", {"queue": queue, "arguments": arguments}))
    return listed


def cluster(directory: Path) -> Recorded:
    nodes = raft_cluster("broker")
    for index, node in enumerate(nodes):
        node.settings += listener(AMQP + index)

    def declare_first_exchange() -> None:
        with amqp.connect(AMQP) as channel:
            channel.declare_exchange("first", "direct")

    with running(nodes, directory):
        until_served(declare_first_exchange)
        write("old")
    with running(nodes, directory):
        wait_until(
            "each group has a snapshot", lambda: has_snapshots(nodes, directory, RAFT_GROUPS), SNAPSHOT_WAIT_SECONDS
        )
        with archiving(nodes, directory):
            write("new")
        save_backup(directory)
    fixture = Fixture(nodes, reads(), write=Read(AMQP, "AMQP", "publish", {"exchange": "Shop:old"}))
    yield "amqp", (fixture, names(nodes))
    yield "amqp-backup", backup(fixture, listener(AMQP))
    yield "amqp-archive", archive(fixture, listener(AMQP))
