"""Cuts off the primary together with a client, and counts the acknowledged writes that are lost.

It needs a private network namespace. As a program, it is that client: `partition.py HOST:PORT...`.
"""

import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from typing import Any

import redis
from qa.partitions import Cable, minority
from qa.servers import wait_until

from .cluster import Cluster, Processes, accepts_writes, find_primary

MINORITY, MAJORITY = "10.9.0.2", "10.9.0.1"
CABLE = Cable("cable", MINORITY, MAJORITY)
HOSTS = (MINORITY, MAJORITY, MAJORITY)
BEFORE_SECONDS, CUT_SECONDS, AFTER_SECONDS = 3, 15, 20
# The shortest detection time that Sentinel's documentation shows.
SENTINEL = f"sentinel monitor main {MINORITY} 6379 2\nsentinel down-after-milliseconds main 5000\n"
SYNCED = "appendonly yes\nappendfsync always\n"

# Gets the addresses of the Sentinels, and the command that runs a program on the side of the primary.
type Workload[Outcome] = Callable[[list[tuple[str, int]], list[str]], Outcome]


def cut_cable() -> None:
    time.sleep(BEFORE_SECONDS)
    with CABLE.cut():
        time.sleep(CUT_SECONDS)


def count_lost(sentinels: list[tuple[str, int]], launcher: list[str]) -> tuple[int, int]:
    """Returns the numbers of the acknowledged writes and of the lost ones."""
    client = find_primary(sentinels)
    wait_until("the group has a primary", lambda: accepts_writes(client))
    command = [*launcher, sys.executable, "-m", __name__, *(f"{host}:{port}" for host, port in sentinels)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as writer:
        cut_cable()
        acknowledged = writer.communicate()[0].split()
    client = find_primary(sentinels[::-1])
    return len(acknowledged), list(client.mget(acknowledged)).count(None)


def of_quartet[Outcome](workload: Workload[Outcome]) -> Outcome:
    with minority(CABLE) as launcher, closing(Cluster(HOSTS)) as cluster:
        first = cluster.nodes[0]
        cluster.launchers[first.name] = launcher
        cluster.start()
        promote = ["quartet", f"--endpoint=http://{MINORITY}:{first.port}", "replica", "promote"]
        wait_until(
            "the first node leads", lambda: subprocess.run(promote, capture_output=True, check=False).returncode == 0
        )
        return workload(cluster.addresses, launcher)


def of_redis[Outcome](workload: Workload[Outcome], settings: str) -> Outcome:
    with minority(CABLE) as launcher, closing(Processes()) as servers:
        sentinels = [(host, 26379 + number) for number, host in enumerate(HOSTS)]
        for number, host in enumerate(HOSTS):
            role = f"replicaof {MINORITY} 6379\n" if number else "repl-diskless-sync-delay 0\n"
            servers.start_redis(6379 + number, SYNCED + role + settings, host, [] if number else launcher)
        wait_until("the replicas follow", lambda: redis.Redis(MINORITY).info()["connected_slaves"] == 2)
        for host, port in sentinels:
            servers.start_redis(port, SENTINEL, host, launcher if host == MINORITY else [])
        states: list[Any] = [redis.Redis(*address).sentinel_master for address in sentinels]
        wait_until(
            "the Sentinels know each other", lambda: all(it("main")["num-other-sentinels"] == 2 for it in states)
        )
        return workload(sentinels, launcher)


def compare[Outcome](workload: Workload[Outcome]) -> Iterator[tuple[str, Outcome]]:
    """Runs a workload that cuts the cable on each system."""
    yield "Quartet", of_quartet(workload)
    yield "Redis with Sentinel", of_redis(workload, "")
    yield "The same with `min-replicas-to-write 1`", of_redis(workload, "min-replicas-to-write 1\n")


def write() -> None:
    client = find_primary([(host, int(port)) for host, port in (it.split(":") for it in sys.argv[1:])])
    end = time.monotonic() + BEFORE_SECONDS + CUT_SECONDS + AFTER_SECONDS
    while (now := time.monotonic()) < end:
        try:
            client.set(str(now), 1)
            print(now)
        except redis.RedisError:
            client.connection_pool.disconnect()
        time.sleep(0.01)


if __name__ == "__main__":
    write()
