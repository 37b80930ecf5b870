"""Archive version 2: cursor patches, and groups that are omitted or truncated."""

import json
import time
from contextlib import ExitStack
from pathlib import Path

from qa.compatibility.fixtures import Fixture
from qa.compatibility.reads import Read
from qa.compatibility.workloads.archives import ARCHIVE, archive, archiver, archiving
from qa.compatibility.workloads.common import PORT, TEXT, Recorded, gets, raft_cluster, run
from qa.servers import Node, request, running, start, succeed, wait_until, wait_until_ready

TOPIC = "/v1/topics/wide"
# The cursor of so many groups exceeds 4 KiB.
PARTITIONS = 256
TOPICS = 4
WRITE = Read(PORT, "PUT", "/v1/queues/new", {})


def cursor_patches(directory: Path) -> Recorded:
    node = Node("broker", "broker-1", PORT)
    with running([node], directory):
        for index in range(TOPICS):
            succeed(PORT, "PUT", f"{TOPIC}-{index}", {"partitions": PARTITIONS})
        with archiving([node], directory) as await_present:
            for body in (b"first", b"second", b"third"):
                succeed(PORT, "POST", f"{TOPIC}-0/messages", body, TEXT | {"x-key": "key"})
                await_present()
    # The cursor depends on the time of the restore.
    reads = [Read(PORT, "GET", f"{TOPIC}-0/messages?from=earliest", volatile=["next"])]
    yield "broker-patched-archive", archive(Fixture([node], reads, write=WRITE))


def create_queue_on(broker: Node, name: str) -> str:
    """Creates queues with one replica until `broker` gets one, and returns its path."""
    for attempt in range(20):
        path = f"/v1/queues/{name}-{attempt}"
        if succeed(PORT, "PUT", path, {"replicas": 1}).json()["placement"]["replicas"] == [broker.name]:
            succeed(PORT, "POST", f"{path}/messages", name.encode(), TEXT)
            return path
    raise RuntimeError(f"no queue was placed on {broker.name}")


def await_archive(directory: Path) -> None:
    """Waits until the archive has every earlier write of the available groups."""
    now_ms = time.time() * 1000

    def is_archived() -> bool:
        ranges = json.loads(run(["quartet-backup", "list", "--from", ARCHIVE, "--json"], directory))["ranges"]
        lag = ranges[-1].get("lag")
        newest_ms: int = lag["newest_ms"] if lag else ranges[-1]["until"]["time_ms"]
        return newest_ms > now_ms

    wait_until("the archive has a base", lambda: any((directory / ARCHIVE).glob("sets/*.manifest")))
    wait_until("the archive has every write", is_archived)


def omitted_group(directory: Path) -> Recorded:
    """One broker is down, so the base omits its queue."""
    nodes = raft_cluster("broker")
    with running(nodes, directory):
        omitted = create_queue_on(nodes[2], "omitted")
        kept = create_queue_on(nodes[0], "kept")
    with running(nodes[:2], directory), archiver(nodes[:2], directory):
        await_archive(directory)
        succeed(PORT, "POST", f"{kept}/messages", b"after the base", TEXT)
        await_archive(directory)
    fixture = Fixture(nodes, gets(PORT, f"{kept}/peek", f"{omitted}/peek"), write=WRITE, is_incomplete=True)
    yield "broker-omitted-archive", archive(fixture)


def truncated_group(directory: Path) -> Recorded:
    """A queue is deleted while its broker is down, so the archive cannot confirm its last entries."""
    nodes = raft_cluster("broker")
    with ExitStack() as stack:
        processes = [stack.enter_context(start(node, directory)) for node in nodes]
        for node, process in zip(nodes, processes, strict=True):
            wait_until_ready(node, process, directory)
        truncated = create_queue_on(nodes[2], "truncated")
        kept = create_queue_on(nodes[0], "kept")
        with archiver(nodes[:2], directory):
            await_archive(directory)
            processes[2].kill()
            wait_until("the queue is deleted", lambda: request(PORT, "DELETE", truncated).status in (204, 404))
            await_archive(directory)
    yield "broker-truncated-archive", archive(Fixture(nodes, gets(PORT, f"{kept}/peek"), write=WRITE))
