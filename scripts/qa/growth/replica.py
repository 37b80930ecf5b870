"""The replica's dimensions: keys that expire together, large values and change feeds."""

import os
import time

from qa.growth.client import concurrently
from qa.growth.cost import MIB
from qa.growth.redis_node import RedisNode
from qa.growth.run import Dimension, Fault, Run, wait_until_idle
from qa.growth.server import Server
from qa.growth.streams import open_stream, read_until

ASSUMED_SETS_PER_SECOND = 10_000


def wait_until_log_is_unchanged(replica: Server) -> None:
    previous = None
    while (last := replica.client.call("GET", "/v1/replication").json()["last"]) != previous:
        previous = last
        time.sleep(2)


def expiring_keys(run: Run, spread_ms: int = 1) -> None:
    """The keys expire within `spread_ms` milliseconds."""
    node = RedisNode(run, "n1")
    replica = node.server
    expiry = time.time() + 5 + run.size / ASSUMED_SETS_PER_SECOND
    expiry_times_ms = [int(expiry * 1000) + number % spread_ms for number in range(run.size)]
    with run.measure("set a key", run.size, [replica]):
        # The REST API has no absolute expiry time.
        node.execute(f"SET key:{number} value PXAT {at_ms}" for number, at_ms in enumerate(expiry_times_ms))
    if time.time() > expiry:
        raise Fault(f"the replica stored fewer than {ASSUMED_SETS_PER_SECOND:,} keys per second")
    time.sleep(expiry - time.time())
    with run.measure("expire a key", run.size, [replica], retains=False):
        wait_until_log_is_unchanged(replica)


def large_values(run: Run) -> None:
    replica = run.single_node("replica")

    def put(number: int) -> None:
        # Random keys overlap in every table of the storage engine, as the keys of an application do.
        replica.client.call("PUT", f"/v1/kv/{os.urandom(8).hex()}-{number}", os.urandom(MIB))

    with run.measure("put a value", run.size, [replica]):
        concurrently(run.size, put, threads=2)
        wait_until_idle([replica])
    run.restart("value", replica)


def change_feeds(run: Run) -> None:
    replica = run.single_node("replica")
    with run.measure("open a feed", run.size, [replica]):
        for number in range(run.size):
            stream = open_stream(run, replica, f"GET /v1/changes?prefix=followed/{number}/")
            read_until(stream, b": open")
    run.probe("put another key", [replica], lambda number: replica.client.call("PUT", f"/v1/kv/other/{number}", b"v"))


DIMENSIONS = [
    Dimension("replica-expiry", "keys with one expiry time", 30_000, expiring_keys),
    Dimension("replica-values", "values of 1 MiB", 60, large_values),
    Dimension("replica-feeds", "change feeds", 200, change_feeds),
]
