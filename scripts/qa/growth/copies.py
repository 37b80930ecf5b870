"""Copies of a partition between brokers, while a client writes to it."""

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from qa.growth.broker import BULK_MESSAGE, publish_mib
from qa.growth.client import Client
from qa.growth.cost import MIB, Resource
from qa.growth.run import Dimension, Fault, Run
from qa.growth.server import Server
from qa.servers import wait_until

TOPIC = "/v1/topics/t"


@dataclass(frozen=True)
class Rates:
    """Rates in MiB per second. The default limit is that of the broker."""

    copy_limit: int = 32
    writes: int = 8

    def ideal_seconds(self, backlog_mib: int) -> float:
        return backlog_mib / (self.copy_limit - self.writes)

    def settings(self) -> list[str]:
        return [f"cluster.move_mib_per_second = {self.copy_limit}"]


DEFAULT_RATES = Rates()


class Writer:
    """Publishes at a fixed rate, and records the longest time without a successful publish."""

    MESSAGE = BULK_MESSAGE * 4

    def __init__(self, client: Client, mib_per_second: int) -> None:
        self.client = client
        self.interval_seconds = len(self.MESSAGE) / MIB / mib_per_second
        self.stopped = threading.Event()
        self.last_success = time.monotonic()
        self.longest_gap_seconds = 0.0
        self.written_mib = 0.0

    def publish_until_stopped(self) -> None:
        due = time.monotonic()
        while not self.stopped.wait(due - time.monotonic()):
            response = self.client.attempt("POST", f"{TOPIC}/messages", self.MESSAGE)
            now = time.monotonic()
            if response.status in (200, 201):
                self.longest_gap_seconds = max(self.longest_gap_seconds, now - self.last_success)
                self.last_success = now
                self.written_mib += len(self.MESSAGE) / MIB
            # After an outage, the writer makes up for one second at most.
            due = max(due + self.interval_seconds, now - 1)


@contextmanager
def writing(client: Client, mib_per_second: int) -> Iterator[Writer]:
    writer = Writer(client, mib_per_second)
    thread = threading.Thread(target=writer.publish_until_stopped)
    thread.start()
    try:
        yield writer
    finally:
        writer.stopped.set()
        thread.join()


@dataclass
class Placement:
    leader: Server
    followers: list[Server]
    others: list[Server]


def create_topic(brokers: list[Server]) -> Placement:
    client = brokers[0].client
    client.call("PUT", TOPIC, {})
    client.call("POST", f"{TOPIC}/messages", b"first")
    group = client.call("GET", TOPIC).json()["placement"][0]
    leader = next(broker for broker in brokers if broker.node.name == group["leader"])
    followers = [broker for broker in brokers if broker is not leader and broker.node.name in group["replicas"]]
    others = [broker for broker in brokers if broker.node.name not in group["replicas"]]
    return Placement(leader, followers, others)


def has_caught_up(run: Run, broker: Server) -> bool:
    return broker.is_ready() and broker.client.metric("storage_live_bytes") >= run.size * MIB


def wait_for_copy(run: Run, rates: Rates, is_complete: Callable[[], bool]) -> float:
    """Returns the duration of the copy. One that takes twice as long as it should is taken to never end."""
    started = time.monotonic()
    timeout_seconds = 2 * rates.ideal_seconds(run.size) + 30
    while not is_complete():
        if time.monotonic() - started > timeout_seconds:
            raise Fault(f"the copy has not ended after {timeout_seconds:.0f} s")
        time.sleep(0.5)
    return time.monotonic() - started


def record_copy(run: Run, receiver: Server, seconds: float, writer: Writer) -> None:
    needed_mib = round(run.size + writer.written_mib)
    # The first metric counts snapshots and backfills, and the second one the replication of the log.
    metrics = ("copy_received_bytes_total", "raft_peer_received_bytes_total")
    received_bytes = sum(receiver.client.metric(name) for name in metrics)
    used = receiver.usage()
    run.record("catch up on 1 MiB", Resource.ELAPSED, seconds, run.size)
    run.record("copy 1 MiB", Resource.RECEIVED, received_bytes, needed_mib)
    run.record("copy 1 MiB", Resource.WRITTEN, used.written_bytes, needed_mib)
    run.record("copy 1 MiB", Resource.CPU, used.cpu_seconds, needed_mib)
    run.record("copy 1 MiB", Resource.MEMORY, used.memory_bytes, needed_mib)


def catch_up(run: Run, rates: Rates = DEFAULT_RATES) -> None:
    placement = create_topic(run.brokers(3, rates.settings()))
    lagging = placement.followers[0]
    lagging.kill()
    publish_mib(placement.leader.client, run.size, ["t"])
    with writing(placement.leader.client, rates.writes) as writer:
        lagging.start_again()
        seconds = wait_for_copy(run, rates, lambda: has_caught_up(run, lagging))
    record_copy(run, lagging, seconds, writer)


def drain(run: Run, rates: Rates = DEFAULT_RATES) -> None:
    placement = create_topic(run.brokers(4, rates.settings()))
    client = placement.leader.client
    drained = placement.followers[0].node.name
    publish_mib(client, run.size, ["t"])

    def is_drained() -> bool:
        cluster = client.call("GET", "/v1/cluster").json()
        replicas = {broker["name"]: broker["replicas"] for broker in cluster["brokers"]}
        return bool(cluster["moving"] == 0 and replicas[drained] == 0)

    with writing(client, rates.writes) as writer:
        client.call("POST", f"/v1/cluster/members/{drained}/drain")
        seconds = wait_for_copy(run, rates, is_drained)
    record_copy(run, placement.others[0], seconds, writer)


def leader_loss(run: Run) -> None:
    """Kills the leader while one follower catches up, so that the quorum needs that follower."""
    placement = create_topic(run.brokers(3))
    lagging, survivor = placement.followers
    lagging.kill()
    publish_mib(placement.leader.client, run.size, ["t"])

    def copy_has_started() -> bool:
        is_live = lagging.client.attempt("GET", "/livez").status == 200
        return is_live and lagging.client.metric("storage_live_bytes") >= run.size * MIB / 10

    with writing(survivor.client, DEFAULT_RATES.writes) as writer:
        lagging.start_again()
        wait_until("the copy has started", copy_has_started)
        placement.leader.kill()
        wait_for_copy(run, DEFAULT_RATES, lambda: has_caught_up(run, lagging))
        caught_up = time.monotonic()
        wait_until("a publish succeeds", lambda: writer.last_success > caught_up)
    run.record("pause of the writes, per MiB of backlog", Resource.ELAPSED, writer.longest_gap_seconds, run.size)


DIMENSIONS = [
    Dimension("copy-catch-up", "MiB of backlog", 410, catch_up),
    Dimension("copy-drain", "MiB in the partition", 410, drain),
    Dimension("copy-leader-loss", "MiB of backlog", 410, leader_loss),
]
