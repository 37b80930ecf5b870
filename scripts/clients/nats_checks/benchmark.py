"""Compares the broker's live subjects with nats-server, and prints the medians as Markdown.

Both systems get the same client, nats.go, and their runs alternate. The result of each run goes to standard error.
"""

import argparse
import json
import subprocess
import sys
import tomllib
from collections import defaultdict
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from statistics import median
from time import monotonic, sleep

from .servers import TOOLS, Brokers, NatsServers, Servers

SYSTEMS = ("Quartet", "nats-server")
PARTS = ("rates", "requests", "subscriptions", "elections")
PLACEMENTS = {1: "on one broker", 2: "across two brokers"}
SUBJECTS = {"one subject": 1, "a new subject each time": 1 << 30}
CLIENT_TIMEOUT_SECONDS = 300
# Longer than an election timeout.
FLOOD_SECONDS = 5
FLOOD_MESSAGE_BYTES = 65_536
QUEUE = "durable"


class Results:
    """The samples of each row of the table, by system."""

    def __init__(self, systems: list[str]) -> None:
        self.systems = systems
        self.samples: dict[str, dict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
        self.totals: set[str] = set()

    def add(self, row: str, system: str, value: float) -> None:
        print(f"{system}: {row}: {format_number(value)}", file=sys.stderr, flush=True)
        self.samples[row][system].append(value)

    def count(self, row: str, system: str, value: float) -> None:
        """Adds to a row that shows the sum of all runs, because a median could hide a single event."""
        self.totals.add(row)
        self.add(row, system, value)

    def print_table(self) -> None:
        print(f"| Workload | {' | '.join(self.systems)} |")
        print("| --- " * (1 + len(self.systems)) + "|")
        for row, samples in self.samples.items():
            summarize = sum if row in self.totals else median
            values = {system: summarize(runs) for system, runs in samples.items()}
            cells = [format_number(values[system]) if system in values else "–" for system in self.systems]
            if len(values) == len(SYSTEMS):
                cells[1] += f" ({values['Quartet'] / values['nats-server']:.2f}×)"
            print(f"| {row} | {' | '.join(cells)} |")


def format_number(value: float) -> str:
    return f"{value:,.0f}" if value >= 10 or value == int(value) else f"{value:.2f}"


def client_command(servers: Servers, publisher: int, subscriber: int, *arguments: str) -> list[str]:
    processes = ",".join(str(process.pid) for process in servers.processes.values())
    endpoints = [f"-publisher={servers.url(publisher)}", f"-subscriber={servers.url(subscriber)}"]
    return [str(TOOLS / "go/bench"), *endpoints, f"-servers={processes}", *arguments]


@contextmanager
def background_client(command: list[str]) -> Iterator[dict[str, float]]:
    """Runs a workload that prints `ready`, and ends with its input. Its result then appears in the dictionary."""
    result: dict[str, float] = {}
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as client:
        assert client.stdout is not None
        if client.stdout.readline() != "ready\n":
            raise RuntimeError(f"the workload {command[-1]} did not start")
        yield result
        result.update(json.loads(client.communicate(timeout=CLIENT_TIMEOUT_SECONDS)[0]))


def metric_by_broker(brokers: Brokers, name: str) -> list[float]:
    return [brokers.metric(name, index) for index in range(brokers.size)]


class Benchmark:
    def __init__(self, arguments: argparse.Namespace) -> None:
        self.arguments = arguments
        self.results = Results([arguments.alone] if arguments.alone else list(SYSTEMS))

    def new_servers(self, system: str, size: int) -> Servers:
        return Brokers(size, node={"settings": self.arguments.settings}) if system == "Quartet" else NatsServers(size)

    def runs(self, brokers: int) -> Iterator[tuple[str, Servers]]:
        """Starts each system, and yields them in alternating order. A path across two brokers gets three nodes."""
        with ExitStack() as stack:
            size = 1 if brokers == 1 else 3
            order = [(system, stack.enter_context(self.new_servers(system, size))) for system in self.results.systems]
            for _ in range(self.arguments.runs):
                yield from order
                order.reverse()

    def measure(self, servers: Servers, *arguments: str) -> dict[str, float]:
        """The subscribers connect to the last node."""
        command = client_command(servers, 0, servers.size - 1, f"-seconds={self.arguments.seconds}", *arguments)
        result: dict[str, float] = json.loads(subprocess.check_output(command, timeout=CLIENT_TIMEOUT_SECONDS))
        return result

    def rates(self) -> None:
        for brokers in self.arguments.brokers:
            for subscribers in self.arguments.subscribers:
                work = f"{subscribers} subscriber{'s' if subscribers > 1 else ''} {PLACEMENTS[brokers]}"
                for system, servers in self.runs(brokers):
                    result = self.measure(servers, f"-subscribers={subscribers}", "publish")
                    self.results.add(f"Messages per second to {work}", system, result["per_second"])
                    if self.arguments.cpu:
                        self.results.add(f"CPU ns per message to {work}", system, result["cpu_ns"])

    def requests(self) -> None:
        for brokers in self.arguments.brokers:
            work = f"Request-reply {PLACEMENTS[brokers]}"
            for system, servers in self.runs(brokers):
                before = sum(metric_by_broker(servers, "storage_fsyncs_total")) if isinstance(servers, Brokers) else 0
                result = self.measure(servers, "request")
                self.results.add(f"{work}, median in µs", system, result["median_us"])
                self.results.add(f"{work}, p99 in µs", system, result["p99_us"])
                if self.arguments.cpu:
                    self.results.add(f"{work}, CPU ns", system, result["cpu_ns"])
                if isinstance(servers, Brokers):
                    syncs = sum(metric_by_broker(servers, "storage_fsyncs_total")) - before
                    self.results.count(f"{work}, syncs in all runs", system, syncs)

    def subscriptions(self) -> None:
        others = self.arguments.subscriptions

        def cpu_times(servers: Servers) -> list[float]:
            return [self.measure(servers, f"-subjects={count}", "publish")["cpu_ns"] for count in SUBJECTS.values()]

        for system, servers in self.runs(brokers=1):
            with background_client(client_command(servers, 0, 0, f"-subscriptions={others}", "hold")):
                crowded = cpu_times(servers)
            for subjects, alone, beside in zip(SUBJECTS, cpu_times(servers), crowded, strict=True):
                work = f"publish to {subjects}"
                self.results.add(f"CPU ns of a {work}", system, alone)
                self.results.add(f"CPU ns of a {work}, beside {others:,} subscriptions", system, beside)
                self.results.add(f"Ratio of the two, {work}", system, beside / alone)

    def elections(self) -> None:
        for system, servers in self.runs(brokers=2):
            if isinstance(servers, Brokers):
                self.publish_durably_during_flood(servers)
            else:
                with self.flood(system, servers, leader=0):
                    sleep(FLOOD_SECONDS)

    @contextmanager
    def flood(self, system: str, servers: Servers, leader: int) -> Iterator[None]:
        """Saturates the leader's links to both followers."""
        with ExitStack() as stack:
            results = []
            for follower in set(range(servers.size)) - {leader}:
                command = client_command(servers, leader, follower, f"-bytes={FLOOD_MESSAGE_BYTES}", "flood")
                results.append(stack.enter_context(background_client(command)))
            yield
        delivered = sum(result["per_second"] for result in results) * FLOOD_MESSAGE_BYTES / 2**20
        self.results.add("Saturated links: MiB per second delivered", system, delivered)

    def publish_durably_during_flood(self, brokers: Brokers) -> None:
        path = f"queues/{QUEUE}"
        brokers.rest("PUT", path, {})
        for index in range(brokers.size):
            brokers.rest("POST", f"{path}/messages", 0, index)
        leader = brokers.await_leader(QUEUE, lambda: brokers.rest("GET", path)["placement"].get("leader"))
        # A leader that wins another election raises the term, but is no change of the leader.
        before = {name: metric_by_broker(brokers, name) for name in ("raft_leader_changes_total", "raft_term")}
        latencies = []
        with self.flood("Quartet", brokers, leader):
            end = monotonic() + FLOOD_SECONDS
            while (started := monotonic()) < end:
                brokers.rest("POST", f"{path}/messages", 0, leader)
                latencies.append(1000 * (monotonic() - started))
        elections = max(
            new - old
            for name, values in before.items()
            for old, new in zip(values, metric_by_broker(brokers, name), strict=True)
        )
        self.results.add("Saturated links: durable publish, median in ms", "Quartet", median(latencies))
        self.results.add("Saturated links: durable publish, maximum in ms", "Quartet", max(latencies))
        self.results.count("Saturated links: elections in all runs", "Quartet", elections)


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="scripts/bench suite nats", description=__doc__)
    parser.add_argument("--only", nargs="+", choices=PARTS, default=PARTS, help="run these parts")
    parser.add_argument(
        "--brokers", nargs="+", type=int, choices=PLACEMENTS, default=[1, 2], help="brokers on the path of a message"
    )
    parser.add_argument("--subscribers", nargs="+", type=int, default=[1, 10], help="for the rates (default: 1 10)")
    parser.add_argument("--subscriptions", type=int, default=100_000, help="other subscriptions (default: 100000)")
    parser.add_argument("--runs", type=int, default=3, help="runs of each workload (default: 3)")
    parser.add_argument("--seconds", type=float, default=1.5, help="duration of a run (default: 1.5)")
    parser.add_argument("--cpu", action="store_true", help="also show the servers' CPU time per message and request")
    parser.add_argument("--settings", type=tomllib.loads, default={}, metavar="TOML", help="settings of the brokers")
    parser.add_argument("--alone", nargs="?", choices=SYSTEMS, const="Quartet", help="measure only this system")
    arguments = parser.parse_args()
    if min(arguments.runs, arguments.seconds, arguments.subscriptions, *arguments.subscribers) <= 0:
        parser.error("every number must be positive")
    return arguments


def main() -> None:
    arguments = parse_arguments()
    benchmark = Benchmark(arguments)
    for part in arguments.only:
        getattr(benchmark, part)()
    benchmark.results.print_table()


if __name__ == "__main__":
    main()
