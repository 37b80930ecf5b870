"""Limits the link of one follower, and measures the bytes on that link and the write rate at the leader."""

import math
import os
import statistics
import time
from concurrent.futures import ThreadPoolExecutor

from ..case import Case, Result
from ..cluster import Cluster, Node, running

MAX_BYTES_RATIO = 1.2
MIN_RATE_RATIO = 0.9
TARGET = f"at most {MAX_BYTES_RATIO} times the bytes; the others keep {MIN_RATE_RATIO} of their rate"
LINK_MBIT = 10
LINK_BYTES_PER_SECOND = LINK_MBIT * 1_000_000 / 8
LARGE_VALUE_BYTES = 800_000
WRITE_INTERVAL_SECONDS = 0.25
"""The writes outrun the link, and continue while the follower lags."""
GIVE_UP_RATIO = 2
POLL_SECONDS = 0.5
RATE_VALUE_BYTES = 16384
RATE_WRITERS = 8
RATE_SAMPLES = 5


def has_values(follower: Node, count: int) -> bool:
    """Reads only the follower's own state."""
    if follower.service == "broker":
        return follower.admin.metric("storage_live_bytes") >= count * LARGE_VALUE_BYTES
    consistency = "serializable" if follower.service == "coordinator" else "eventual"
    return follower.responds(f"/v1/kv/last?consistency={consistency}")


def bytes_ratio(cluster: Cluster, megabytes: int) -> float:
    """Returns the bytes on the link for each byte of the values, or infinity if the follower does not catch up."""
    leader = cluster.leader()
    follower = cluster.follower()
    count = math.ceil(megabytes * 1_000_000 / LARGE_VALUE_BYTES)
    written = count * LARGE_VALUE_BYTES
    with follower.host.throttled(LINK_MBIT):
        before = follower.host.received_bytes()
        started = time.monotonic()
        deadline = started + GIVE_UP_RATIO * written / LINK_BYTES_PER_SECOND + 10
        for number in range(count):
            leader.admin.call(*cluster.write_request(f"large-{number}"), os.urandom(LARGE_VALUE_BYTES))
            time.sleep(max(0, started + (number + 1) * WRITE_INTERVAL_SECONDS - time.monotonic()))
        leader.admin.call(*cluster.write_request("last"), b"last")
        received = 0
        is_complete = False
        while not is_complete and received < GIVE_UP_RATIO * written and time.monotonic() < deadline:
            time.sleep(POLL_SECONDS)
            previous = received
            received = follower.host.received_bytes() - before
            # Duplicates can still be in flight when the follower has every value.
            is_idle = received - previous < LINK_BYTES_PER_SECOND * POLL_SECONDS / 10
            is_complete = is_idle and received >= written and has_values(follower, count)
        state = "has all values" if has_values(follower, count) else "lacks values"
    amounts = f"{received / 1e6:.1f} MB for {written / 1e6:.1f} MB of writes"
    print(f"{follower.name} has received {amounts} in {time.monotonic() - started:.0f} s, and {state}")
    return received / written if is_complete else math.inf


def write_rate(cluster: Cluster, leader: Node, seconds: float) -> float:
    started = time.monotonic()

    def keep_writing(writer: int) -> int:
        count = 0
        while time.monotonic() < started + seconds:
            leader.admin.call(*cluster.write_request(f"rate-{writer}"), os.urandom(RATE_VALUE_BYTES))
            count += 1
        return count

    with ThreadPoolExecutor(RATE_WRITERS) as pool:
        return sum(pool.map(keep_writing, range(RATE_WRITERS))) / (time.monotonic() - started)


def rate_ratio(cluster: Cluster, seconds: float) -> float:
    cluster.await_redundancy()
    leader = cluster.leader()
    usual = write_rate(cluster, leader, seconds)
    with cluster.follower().host.throttled(LINK_MBIT):
        throttled = write_rate(cluster, leader, seconds)
    load = throttled * RATE_VALUE_BYTES / LINK_BYTES_PER_SECOND
    print(f"{usual:.0f} writes/s without the limit, and {throttled:.0f} with it, which is {load:.1f} times the link")
    return throttled / usual


def measure(case: Case) -> Result:
    with running(case) as cluster:
        sent = bytes_ratio(cluster, case.options.slow_mb)
        with case.taking_turns():
            rate = statistics.median(rate_ratio(cluster, case.options.rate_seconds) for _ in range(RATE_SAMPLES))
    shown = f"{sent:.2f} times the bytes" if math.isfinite(sent) else "the transfer does not end"
    return Result(f"{shown}; {rate:.2f} of the rate", sent <= MAX_BYTES_RATIO and rate >= MIN_RATE_RATIO)
