"""Compares the replica's Redis listener with Redis, and prints the medians as Markdown."""

import argparse
import re
import subprocess
import time
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from statistics import median

import redis
from qa.servers import request, wait_until

from . import partition
from .cluster import LOOPBACK, Cluster, accepts_writes

REDIS_PORT = 29280
VALUE = "x" * 256
KEYS = 100_000
# Each command and the number of its requests.
WORKLOADS = {
    "SET": (["SET", "key:__rand_int__", VALUE], 150_000),
    "INCR of one key": (["INCR", "counter"], 150_000),
    "GET": (["GET", "key:__rand_int__"], 400_000),
}


def load(port: int, keys: int) -> None:
    """Sets the keys that `redis-benchmark` draws from."""
    with subprocess.Popen(
        ["redis-cli", "-p", str(port), "--pipe"], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as cli:
        assert cli.stdin is not None
        command = b"*3\r\n$3\r\nSET\r\n$16\r\nkey:%012d\r\n$256\r\n" + VALUE.encode() + b"\r\n"
        cli.stdin.writelines(command % number for number in range(keys))
        if f"errors: 0, replies: {keys}".encode() not in cli.communicate()[0]:
            raise RuntimeError("not all keys were stored")


def rates(runs: int) -> None:
    print("| Workload | Quartet | Redis | Ratio |\n| --- | --- | --- | --- |")
    with closing(Cluster([LOOPBACK])) as cluster:
        cluster.start()
        cluster.client()
        cluster.start_redis(REDIS_PORT, partition.SYNCED)
        ports = [cluster.addresses[0][1], REDIS_PORT]
        for port in ports:
            load(port, KEYS)
        for name, (command, requests) in WORKLOADS.items():
            options = f"redis-benchmark -c 64 -r {KEYS} -n {requests} --csv -p".split()
            # The systems alternate, so that a slow change in the machine's speed affects both.
            reports = [cluster.run(*options, str(port), *command) for port in ports * runs]
            samples = [float(report.splitlines()[-1].split('","')[1]) for report in reports]
            ours, theirs = median(samples[::2]), median(samples[1::2])
            print(f"| {name} | {ours:,.0f}/s | {theirs:,.0f}/s | {ours / theirs:.2f} |", flush=True)


def failover(runs: int) -> None:
    samples = []
    with closing(Cluster()) as cluster:
        cluster.start()
        client = cluster.client()
        for _ in range(runs):
            wait_until(
                "all are ready", lambda: all(request(it.port, "GET", "/readyz").status == 200 for it in cluster.nodes)
            )
            # The restarted node learns the addresses of the others.
            time.sleep(2)
            primary = cluster.primary()
            started = time.monotonic()
            cluster.kill(primary.name)
            wait_until("the client writes again", lambda: accepts_writes(client))
            samples.append(1000 * (time.monotonic() - started))
            cluster.start(primary)
    print(f"Primary killed: {median(samples):.0f} ms to a Sentinel client's next write, at most {max(samples):.0f} ms")


def memory(keys: int) -> None:
    with closing(Cluster([LOOPBACK])) as cluster:
        cluster.start()
        cluster.client()
        load(cluster.addresses[0][1], keys)
        count = redis.Redis(*cluster.addresses[0], socket_timeout=600).dbsize()
        status = Path(f"/proc/{cluster.processes[cluster.nodes[0].name].pid}/status").read_text()
        peak, final = (int(it) / 1024 for it in re.findall(r"Vm(?:HWM|RSS):\s*(\d+)", status))
        print(f"{count:,} keys: {final:.0f} MiB resident, at most {peak:.0f} MiB")


def lost_writes() -> None:
    print("| Primary cut off with its client | Acknowledged | Lost |\n| --- | --- | --- |")
    systems: dict[str, Callable[[], tuple[int, int]]] = {
        "Quartet": partition.of_quartet,
        "Redis with Sentinel": lambda: partition.of_redis(""),
        "The same with `min-replicas-to-write 1`": lambda: partition.of_redis("min-replicas-to-write 1\n"),
    }
    for name, measure in systems.items():
        print("| {} | {:,} | {:,} |".format(name, *measure()), flush=True)


def main() -> None:
    parts: dict[str, Callable[[], None]] = {
        "rates": lambda: rates(arguments.runs),
        "failover": lambda: failover(arguments.runs),
        "memory": lambda: memory(arguments.keys),
        "partition": lost_writes,
    }
    parser = argparse.ArgumentParser(prog="scripts/bench-redis", description=__doc__)
    parser.add_argument("--runs", type=int, default=3, help="runs per measurement (default: 3)")
    parser.add_argument("--keys", type=int, default=10**7, help="keys for the memory figure (default: 10000000)")
    parser.add_argument("--only", choices=parts, help="run one part")
    arguments: argparse.Namespace = parser.parse_args()
    if min(arguments.runs, arguments.keys) < 1:
        parser.error("--runs and --keys must be at least 1")
    for name in [arguments.only] if arguments.only else parts:
        parts[name]()
        print(flush=True)


if __name__ == "__main__":
    main()
