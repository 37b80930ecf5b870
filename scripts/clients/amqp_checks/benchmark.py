"""Compares the broker's AMQP listener with RabbitMQ's quorum queues, and prints the medians as Markdown."""

import argparse
import re
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from statistics import mean, median

from .servers import TOOLS, Brokers, RabbitMq, Servers

SYSTEMS: dict[str, Callable[[int], Servers]] = {"Quartet": Brokers, "RabbitMQ": RabbitMq}
PARTS = ("rates", "commits", "failover", "memory")
MESSAGE_RATES = {
    "Messages per second, pipelined": ["pipelined"],
    "Messages per second, pipelined, one ack per 100": ["-ack-every=100", "pipelined"],
    "Messages per second, one at a time on each of 64 channels": ["sequential"],
}
COMMIT_RATES = {
    "Commits of ten messages per second, one connection": ["commits"],
    "Commits of ten messages per second, 16 connections": ["-clients=16", "commits"],
}
RATES = {"rates": MESSAGE_RATES, "commits": COMMIT_RATES}
FAILOVER = "Leader killed: milliseconds to the next confirm and delivery"
CLIENT_TIMEOUT_SECONDS = 1200
STORED_MESSAGE_BYTES = 256
SETTLE_SECONDS = 3


@dataclass(frozen=True)
class Row:
    workload: str
    nodes: int


def run_client(servers: Servers, index: int, queue: str, *arguments: str) -> str:
    command = [str(TOOLS / "go/bench"), f"-url={servers.url(index)}", f"-queue={queue}", *arguments]
    return subprocess.check_output(command, text=True, timeout=CLIENT_TIMEOUT_SECONDS)


@contextmanager
def temporary_queue(servers: Servers, queue: str) -> Iterator[int]:
    """Declares a quorum queue, and yields its leader."""
    run_client(servers, 0, queue, "declare")
    yield servers.leader(queue)
    run_client(servers, 0, queue, "delete")


def measure_rate(servers: Servers, queue: str, workload: list[str], seconds: float) -> float:
    with temporary_queue(servers, queue) as leader:
        return float(run_client(servers, leader, queue, f"-seconds={seconds}", *workload))


def measure_failover(servers: Servers, queue: str) -> float:
    with temporary_queue(servers, queue) as leader:
        follower = (leader + 1) % servers.size
        milliseconds = run_client(servers, follower, queue, f"-leader={servers.processes[leader].pid}", "failover")
        servers.processes[leader].wait()
        servers.restart(leader)
        time.sleep(SETTLE_SECONDS)
    return float(milliseconds)


def measure_memory(servers: Servers, queues: int, messages: int) -> float:
    """Returns the mean resident memory of a node in MiB."""
    sizes = [f"-queues={queues}", f"-messages={messages // queues}", f"-bytes={STORED_MESSAGE_BYTES}"]
    run_client(servers, 0, "stored", *sizes, "fill")
    time.sleep(SETTLE_SECONDS)
    statuses = [Path(f"/proc/{process.pid}/status").read_text() for process in servers.processes.values()]
    return mean(int(re.findall(r"VmRSS:\s*(\d+)", status)[0]) / 1024 for status in statuses)


def measure(system: str, nodes: int, arguments: argparse.Namespace) -> Iterator[tuple[str, float]]:
    """Yields the workload and the result of each run."""
    has_failover = "failover" in arguments.only and nodes > 1
    rates = [rate for part in RATES if part in arguments.only for rate in RATES[part].items()]
    if rates or has_failover:
        with SYSTEMS[system](nodes) as servers:
            for run in range(arguments.runs):
                for number, (name, workload) in enumerate(rates):
                    yield name, measure_rate(servers, f"rate-{run}-{number}", workload, arguments.seconds)
            for run in range(arguments.runs if has_failover else 0):
                yield FAILOVER, measure_failover(servers, f"failover-{run}")
    for _ in range(arguments.memory_runs if "memory" in arguments.only else 0):
        with SYSTEMS[system](nodes) as servers:
            name = f"MiB resident per node, with {arguments.queues:,} queues and {arguments.messages:,} messages"
            yield name, measure_memory(servers, arguments.queues, arguments.messages)


def print_table(samples: dict[Row, dict[str, list[float]]], systems: list[str]) -> None:
    print(f"| Workload | Nodes | {' | '.join(systems)} |")
    print("| --- " * (2 + len(systems)) + "|")
    order = [*MESSAGE_RATES, *COMMIT_RATES, FAILOVER]
    for row in sorted(samples, key=lambda row: order.index(row.workload) if row.workload in order else len(order)):
        ours, *others = (median(samples[row][system]) for system in systems)
        cells = [f"{ours:,.0f}", *(f"{other:,.0f} ({ours / other:.2g}×)" for other in others)]
        print(f"| {row.workload} | {row.nodes} | {' | '.join(cells)} |")


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="scripts/bench suite amqp", description=__doc__)
    parser.add_argument("--only", nargs="+", choices=PARTS, default=PARTS, help="run these parts")
    parser.add_argument("--nodes", nargs="+", type=int, choices=(1, 3), default=[1, 3], help="cluster sizes")
    parser.add_argument("--runs", type=int, default=3, help="runs of each rate and of the failover (default: 3)")
    parser.add_argument("--seconds", type=float, default=2, help="duration of a run of a rate (default: 2)")
    parser.add_argument("--memory-runs", type=int, default=1, help="runs of the memory figure (default: 1)")
    parser.add_argument("--queues", type=int, default=1000, help="queues for the memory figure (default: 1000)")
    parser.add_argument("--messages", type=int, default=10**6, help="messages in all of them (default: 1000000)")
    parser.add_argument("--alone", action="store_true", help="do not measure RabbitMQ")
    arguments = parser.parse_args()
    if min(arguments.runs, arguments.seconds, arguments.memory_runs, arguments.queues, arguments.messages) <= 0:
        parser.error("every number must be positive")
    if arguments.messages % arguments.queues:
        parser.error("--messages must be a multiple of --queues")
    return arguments


def main() -> None:
    arguments = parse_arguments()
    systems = ["Quartet"] if arguments.alone else list(SYSTEMS)
    samples: dict[Row, dict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
    for nodes in arguments.nodes:
        for system in systems:
            for workload, result in measure(system, nodes, arguments):
                print(f"{system} on {nodes}: {workload}: {result:,.0f}", file=sys.stderr, flush=True)
                samples[Row(workload, nodes)][system].append(result)
    print_table(samples, systems)


if __name__ == "__main__":
    main()
