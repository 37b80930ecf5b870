"""Measures command rates next to Redis, and the dependence of a command's CPU time on the size of its collection."""

import os
import selectors
import socket
import subprocess
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from statistics import median

from . import partition
from .cluster import LOOPBACK, Cluster

REDIS_PORT = 29280
CONNECTIONS = 64
VALUE = "x" * 256
KEYS = 100_000
SMALL_ELEMENTS = 100
SCALING_REQUESTS = 20_000
ELEMENTS_PER_COMMAND = 500
CHANNEL = "news"
SUBSCRIBERS = 10
# A server is idle if it uses less than this share of a core during an interval.
IDLE_SHARE = 0.15
IDLE_INTERVAL_SECONDS = 0.15
TIMEOUT_SECONDS = 600
RATES_HEADER = "| Workload | Quartet: rate, CPU time | Redis | Ratio of the rates |\n| --- | --- | --- | --- |"


@dataclass(frozen=True)
class Workload:
    """Commands that run at the same time, each with an equal share of the connections and of the requests."""

    name: str
    commands: list[str]
    requests: int
    # `redis-benchmark` replaces each `__rand_int__` with a number below this, in 12 digits.
    numbers: int = KEYS
    subscribers: int = 0
    connections: int = CONNECTIONS
    pipeline: int = 1


@dataclass(frozen=True)
class Sample:
    rate: float
    cpu_microseconds: float


def encode(words: Iterable[str]) -> bytes:
    parts = [f"${len(word)}\r\n{word}\r\n" for word in words]
    return f"*{len(parts)}\r\n{''.join(parts)}".encode()


def pipe(port: int, commands: Iterable[str]) -> None:
    """Sends commands as one pipeline. All must succeed."""
    with subprocess.Popen(
        ["redis-cli", "-p", str(port), "--pipe"], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as cli:
        assert cli.stdin is not None
        count = 0
        for command in commands:
            cli.stdin.write(encode(command.split()))
            count += 1
        report = cli.communicate()[0].decode()
        if f"errors: 0, replies: {count}" not in report:
            raise RuntimeError(f"the server on port {port} did not store all data: {report[-1000:]}")


def key_commands(keys: int) -> Iterator[str]:
    """Sets the keys that `redis-benchmark` draws from."""
    return (f"SET key:{number:012} {VALUE}" for number in range(keys))


def collection_commands(size: int) -> Iterator[str]:
    """Fills a collection of each type, whose key ends with its size."""
    elements: dict[str, Callable[[int], str]] = {
        "HSET hash": lambda number: f"field:{number:012} {VALUE}",
        "RPUSH list": lambda _: VALUE,
        "SADD set": lambda number: f"member:{number:012}",
        "ZADD zset": lambda number: f"{number} member:{number:012}",
    }
    for start, element in elements.items():
        for first in range(0, size, ELEMENTS_PER_COMMAND):
            numbers = range(first, min(first + ELEMENTS_PER_COMMAND, size))
            yield f"{start}:{size} {' '.join(map(element, numbers))}"
    for number in range(size):
        yield f"XADD stream:{size} {number}-1 job {VALUE}"


def receive_messages(subscribers: list[socket.socket], count: int) -> float:
    """Reads `count` messages per subscriber, and returns the seconds from the first to the last.

    It only counts bytes, because a client that parses the messages would limit the rate.
    """
    missing = dict.fromkeys(subscribers, count * len(encode(["message", CHANNEL, VALUE])))
    buffer = bytearray(1 << 20)
    started = None
    with selectors.DefaultSelector() as selector:
        for subscriber in subscribers:
            selector.register(subscriber, selectors.EVENT_READ, subscriber)
        while any(missing.values()):
            ready = selector.select(timeout=30)
            if not ready:
                raise RuntimeError("the subscribers did not receive all messages")
            started = started or time.monotonic()
            for key, _ in ready:
                received = key.data.recv_into(buffer)
                if received == 0:
                    raise RuntimeError("the server disconnected a subscriber")
                missing[key.data] -= received
    assert started is not None
    return time.monotonic() - started


@dataclass(frozen=True)
class Server:
    cluster: Cluster
    port: int
    pid: int

    def cpu_seconds(self) -> float:
        """Returns the CPU time of all threads, and of the child processes that have ended."""
        fields = Path(f"/proc/{self.pid}/stat").read_text().rpartition(")")[2].split()
        user_and_system_ticks = fields[11:15]
        return sum(map(int, user_and_system_ticks)) / os.sysconf("SC_CLK_TCK")

    def written_bytes(self) -> int:
        """Returns the bytes sent to the disk, also by the child processes that have ended."""
        counters = dict(line.split(": ") for line in Path(f"/proc/{self.pid}/io").read_text().splitlines())
        return int(counters["write_bytes"])

    def has_children(self) -> bool:
        return bool(Path(f"/proc/{self.pid}/task/{self.pid}/children").read_text())

    def await_idle(self) -> None:
        """Waits for compactions and AOF rewrites, which belong to the run that caused them."""
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while time.monotonic() < deadline:
            before = self.cpu_seconds()
            time.sleep(IDLE_INTERVAL_SECONDS)
            if self.cpu_seconds() - before < IDLE_SHARE * IDLE_INTERVAL_SECONDS and not self.has_children():
                return
        raise RuntimeError(f"the server on port {self.port} did not become idle")

    def load(self, commands: Iterable[str]) -> None:
        pipe(self.port, commands)
        self.await_idle()

    def subscribe(self) -> socket.socket:
        subscriber = socket.create_connection((LOOPBACK, self.port), timeout=30)
        subscriber.sendall(encode(["SUBSCRIBE", CHANNEL]))
        confirmation = subscriber.recv(1024)
        if not confirmation.endswith(b":1\r\n"):
            raise RuntimeError(f"SUBSCRIBE failed: {confirmation!r}")
        return subscriber

    def send(self, workload: Workload, command: str) -> float:
        """Sends one command's share of a workload, and returns the seconds that it took."""
        connections = workload.connections // len(workload.commands)
        requests = workload.requests // len(workload.commands)
        options = f"-p {self.port} -c {connections} -n {requests} -r {workload.numbers} -P {workload.pipeline} --csv"
        # The program fails at the first error reply.
        report = self.cluster.run("redis-benchmark", *options.split(), *command.split())
        return requests / float(report.splitlines()[-1].split('","')[1])

    def measure(self, workload: Workload) -> Sample:
        cpu_before = self.cpu_seconds()
        with ThreadPoolExecutor() as threads, ExitStack() as sockets:
            subscribers = [sockets.enter_context(self.subscribe()) for _ in range(workload.subscribers)]
            clients = [threads.submit(self.send, workload, command) for command in workload.commands]
            if subscribers:
                clients.append(threads.submit(receive_messages, subscribers, workload.requests))
            seconds = max(client.result() for client in clients)
        self.await_idle()
        cpu_seconds = self.cpu_seconds() - cpu_before
        return Sample(rate=workload.requests / seconds, cpu_microseconds=1e6 * cpu_seconds / workload.requests)


def medians(runs: int, cases: list[tuple[Server, Workload]]) -> list[Sample]:
    """Measures the cases in turns, so that a slow change in the machine's speed affects all of them."""
    rounds = [[server.measure(workload) for server, workload in cases] for _ in range(runs)]
    return [
        Sample(
            rate=median(sample.rate for sample in samples),
            cpu_microseconds=median(sample.cpu_microseconds for sample in samples),
        )
        for samples in zip(*rounds, strict=True)
    ]


def key_workloads() -> list[Workload]:
    publish = f"PUBLISH {CHANNEL} {VALUE}"
    return [
        Workload(f"`SET` of {KEYS:,} random keys", [f"SET key:__rand_int__ {VALUE}"], 150_000),
        Workload("`INCR` of one key", ["INCR counter"], 150_000),
        Workload("`GET`", ["GET key:__rand_int__"], 150_000),
        Workload(f"`PUBLISH` to {SUBSCRIBERS} subscribers", [publish], 80_000, subscribers=SUBSCRIBERS),
    ]


def collection_workloads(size: int) -> list[Workload]:
    push_and_pop = [f"LPUSH list:{size} {VALUE}", f"BRPOP list:{size} 0"]
    return [
        Workload(f"`HSET`, {size:,} fields", [f"HSET hash:{size} field:__rand_int__ {VALUE}"], 80_000, size),
        Workload(f"`ZADD`, {size:,} members", [f"ZADD zset:{size} __rand_int__ member:__rand_int__"], 80_000, size),
        Workload(f"`LPUSH` with `BRPOP`, {size:,} jobs", push_and_pop, 80_000),
        Workload(f"`XADD`, {size:,} entries", [f"XADD stream:{size} * job {VALUE}"], 80_000),
    ]


def element_workloads(size: int) -> list[Workload]:
    """Returns commands on one element, which keep their collection at about `size` elements."""

    def workload(name: str, *commands: str, numbers: int = size) -> Workload:
        return Workload(name, list(commands), SCALING_REQUESTS, numbers)

    member = "member:__rand_int__"
    return [
        workload("`HGET`", f"HGET hash:{size} field:__rand_int__"),
        workload("`HSET`", f"HSET hash:{size} field:__rand_int__ {VALUE}"),
        workload("`LINDEX`", f"LINDEX list:{size} {size // 2}"),
        workload("`LMOVE`", f"LMOVE list:{size} list:{size} RIGHT LEFT"),
        workload("`SISMEMBER`", f"SISMEMBER set:{size} {member}"),
        workload("`SADD` with `SREM`", f"SADD set:{size} {member}", f"SREM set:{size} {member}", numbers=2 * size),
        workload("`ZRANK`", f"ZRANK zset:{size} {member}"),
        workload("`ZADD`", f"ZADD zset:{size} __rand_int__ {member}"),
        workload("`XRANGE`", f"XRANGE stream:{size} __rand_int__ + COUNT 1"),
        workload("`XADD` with `MAXLEN`", f"XADD stream:{size} MAXLEN {size} * job {VALUE}"),
    ]


def print_rates(name: str, ours: Sample, theirs: Sample) -> None:
    cells = [f"{sample.rate:,.0f}/s, {sample.cpu_microseconds:.1f} µs" for sample in (ours, theirs)]
    print(f"| {name} | {' | '.join(cells)} | {ours.rate / theirs.rate:.2f}× |", flush=True)


def compare_rates(runs: int, servers: list[Server], workloads: list[Workload]) -> None:
    for workload in workloads:
        ours, theirs = medians(runs, [(server, workload) for server in servers])
        print_rates(workload.name, ours, theirs)


def compare_sizes(runs: int, server: Server, size: int) -> Iterator[str]:
    yield f"| CPU time per command | {SMALL_ELEMENTS} elements | {size:,} elements | Ratio |\n| --- | --- | --- | --- |"
    for workloads in zip(element_workloads(SMALL_ELEMENTS), element_workloads(size), strict=True):
        samples = medians(runs, [(server, workload) for workload in workloads])
        small, large = (sample.cpu_microseconds for sample in samples)
        yield f"| {workloads[0].name} | {small:.0f} µs | {large:.0f} µs | {large / small:.1f}× |"


@contextmanager
def started_servers() -> Iterator[list[Server]]:
    """Runs one replica node and Redis, and yields them in that order."""
    with closing(Cluster([LOOPBACK])) as cluster:
        cluster.start()
        cluster.client()
        cluster.start_redis(REDIS_PORT, partition.SYNCED)
        quartet = Server(cluster, cluster.addresses[0][1], cluster.processes[cluster.nodes[0].name].pid)
        yield [quartet, Server(cluster, REDIS_PORT, cluster.processes[f"redis-{REDIS_PORT}"].pid)]


def report(runs: int, size: int) -> None:
    """Prints both tables. `size` is the number of elements of the large collections."""
    with started_servers() as servers:
        quartet = servers[0]
        print(RATES_HEADER)
        for server in servers:
            server.load(key_commands(KEYS))
        compare_rates(runs, servers, key_workloads())
        for server in servers:
            server.load(collection_commands(size))
        quartet.load(collection_commands(SMALL_ELEMENTS))
        # The sizes come first, because `XADD` without `MAXLEN` lets the stream grow.
        size_rows = list(compare_sizes(runs, quartet, size))
        compare_rates(runs, servers, collection_workloads(size))
        print("", *size_rows, sep="\n")
