"""Broker version 13: the captures of topics and queues, and the live messages that they have stored."""

import json
from pathlib import Path

from qa.compatibility.fixtures import Fixture
from qa.compatibility.reads import Read
from qa.compatibility.workloads.archives import archive, archiving
from qa.compatibility.workloads.broker import SNAPSHOT_WAIT_SECONDS
from qa.compatibility.workloads.common import (
    BINARY,
    PORT,
    Recorded,
    backup,
    gets,
    has_snapshots,
    names,
    raft_cluster,
    save_backup,
)
from qa.servers import request, running, succeed, wait_until

# The objects of the first phase are in snapshots, and those of the second one only in the log.
PHASES = ("old", "new")
# The catalog, a partition and a queue.
RAFT_GROUPS = 3


def store(subject: str, body: bytes, header: str) -> None:
    reply = succeed(PORT, "POST", f"/v1/live/request/{subject}?wait_seconds=30", body, {"x-header": header}).json()
    if "error" in json.loads(reply["data"]):
        raise RuntimeError(f"the message for {subject} is not stored: {reply['data']}")


def write(phase: str) -> None:
    topic = f"/v1/topics/orders-{phase}"
    queue = f"/v1/queues/jobs-{phase}"
    succeed(PORT, "PUT", topic, {})
    succeed(PORT, "PUT", queue, {})
    first = {"subjects": ["deleted"]}
    wait_until(
        "every broker has announced its version", lambda: request(PORT, "PUT", f"{topic}/capture", first).status < 300
    )
    succeed(PORT, "DELETE", f"{topic}/capture")
    succeed(PORT, "PUT", f"{topic}/capture", {"subjects": [f"{phase}.orders.>", f"{phase}.größe"]})
    succeed(PORT, "PUT", f"{queue}/capture", {"subjects": [f"{phase}.*.paid"], "acknowledge": False})
    store(f"{phase}.orders.paid", BINARY, "Tenant: acme")
    for body in (b"first", b"duplicate"):
        store(f"{phase}.orders.paid", body, "Nats-Msg-Id: 7")
    store(f"{phase}.orders.new", b"", "Content-Type: text/plain")
    wait_until("the queue has its copies", lambda: succeed(PORT, "GET", queue).json()["stats"]["messages"] == 2)


def reads() -> list[Read]:
    listed = gets(PORT, "/v1/live/captures")
    for phase in PHASES:
        listed += gets(PORT, f"/v1/topics/orders-{phase}/messages?from=earliest", f"/v1/queues/jobs-{phase}/peek")
    return listed


def cluster(directory: Path) -> Recorded:
    nodes = raft_cluster("broker")
    with running(nodes, directory):
        write("old")
    with running(nodes, directory):
        wait_until(
            "each group has a snapshot", lambda: has_snapshots(nodes, directory, RAFT_GROUPS), SNAPSHOT_WAIT_SECONDS
        )
        with archiving(nodes, directory):
            write("new")
        save_backup(directory)
    # Without the capture, the request has no responders and fails.
    fixture = Fixture(nodes, reads(), write=Read(PORT, "POST", "/v1/live/request/old.orders.new", {}))
    yield "captures", (fixture, names(nodes))
    yield "captures-backup", backup(fixture)
    yield "captures-archive", archive(fixture)
