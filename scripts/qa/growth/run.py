"""One measurement of a dimension at one size: its nodes, and the costs that it records."""

import itertools
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from qa.growth.client import PROBES, RequestError, paced
from qa.growth.cost import Cost, Resource
from qa.growth.server import Server, Usage
from qa.servers import Node, environment

PORTS = itertools.count(20_000, 10)
"""The client port of each node. The following ports are free for its other listeners."""

SETTLE_SECONDS = 1
"""The time for which a measurement continues after its last request, to include the background work that it caused."""


class Fault(Exception):
    """The product has missed a bound that holds at every size."""


FAULTS = (Fault, RequestError, TimeoutError)


@dataclass(frozen=True)
class Dimension:
    name: str
    unit: str
    """What the size counts, in the plural."""
    usual_size: int
    workload: Callable[[Run], None]
    waits_for_timers: bool = False
    """The workload is idle for minutes and measures no time, so it runs beside others of this kind."""


@dataclass
class Outcome:
    size: int
    costs: list[Cost] = field(default_factory=list)
    fault: str | None = None


class Run:
    def __init__(self, size: int, directory: Path, cleanup: ExitStack) -> None:
        self.size = size
        self.directory = directory
        self.cleanup = cleanup
        self.costs: list[Cost] = []
        self.failures: list[str] = []
        """The missed bounds after which the workload has continued."""
        self.token = self.create_token()

    def create_token(self) -> str:
        command = ["quartet", "token", "new", "growth", "--role", "admin", "--file", "tokens.toml"]
        created = subprocess.run(
            command, cwd=self.directory, env=environment(), capture_output=True, text=True, check=True
        )
        return created.stdout.strip()

    def launch(self, service: str, name: str, port: int, settings: Sequence[str] = ()) -> Server:
        """Starts a node that requires the run's token. `settings` are lines of its configuration file."""
        lines = ['auth.tokens_file = "tokens.toml"', *settings]
        server = Server(Node(service, name, port, "\n".join(lines)), self.directory, self.token)
        self.cleanup.callback(server.kill)
        return server

    def single_node(self, service: str) -> Server:
        server = self.launch(service, "n1", next(PORTS))
        server.wait_until_ready()
        return server

    def brokers(self, count: int, settings: Sequence[str] = ()) -> list[Server]:
        ports = {f"n{number}": next(PORTS) for number in range(1, count + 1)}
        peers = initial_peers(ports)
        brokers = [self.launch("broker", name, port, [*peers, *settings]) for name, port in ports.items()]
        for broker in brokers:
            broker.wait_until_ready()
        return brokers

    def record(self, operation: str, resource: Resource, total: float, count: int) -> None:
        self.costs.append(Cost(operation, resource, total, count))

    @contextmanager
    def measure(self, operation: str, count: int, servers: Sequence[Server], *, retains: bool = True) -> Iterator[None]:
        """Records what the servers together use for `count` operations. Memory counts if they retain a result."""
        before = total_usage(servers)
        yield
        time.sleep(SETTLE_SECONDS)
        used = total_usage(servers).since(before)
        self.record(operation, Resource.CPU, used.cpu_seconds, count)
        self.record(operation, Resource.WRITTEN, used.written_bytes, count)
        if retains:
            self.record(operation, Resource.MEMORY, used.memory_bytes, count)

    def probe(self, operation: str, servers: Sequence[Server], request: Callable[[int], object]) -> None:
        """Records the cost of a small request, which must not depend on the size."""
        wait_until_idle(servers)
        with self.measure(operation, PROBES, servers, retains=False):
            paced(request)

    def restart(self, unit: str, server: Server) -> None:
        """Kills the node, and records the cost of its recovery per unit of the size."""
        server.kill()
        server.start_again()
        server.wait_until_ready()
        used = server.usage()
        operation = f"restart, per {unit}"
        self.record(operation, Resource.CPU, used.cpu_seconds, self.size)
        self.record(operation, Resource.READ, used.read_bytes, self.size)
        self.record(operation, Resource.MEMORY, used.memory_bytes, self.size)


def initial_peers(ports: dict[str, int]) -> list[str]:
    """Returns the settings that list the brokers with these names and client ports."""
    return [f'cluster.initial_peers.{name} = "http://127.0.0.1:{port + 1}"' for name, port in ports.items()]


def total_usage(servers: Sequence[Server]) -> Usage:
    return sum((server.usage() for server in servers), Usage())


def wait_until_idle(servers: Sequence[Server]) -> None:
    """Waits up to 30 seconds for background work, such as a compaction, to end."""
    interval_seconds = 0.5
    idle_share_of_core = 0.05
    for _ in range(60):
        before = total_usage(servers)
        time.sleep(interval_seconds)
        if total_usage(servers).since(before).cpu_seconds < idle_share_of_core * interval_seconds:
            return


def measure(dimension: Dimension, size: int) -> Outcome:
    """Runs the workload with new nodes, and then stops them and deletes their data."""
    with tempfile.TemporaryDirectory() as directory, ExitStack() as cleanup:
        run = Run(size, Path(directory), cleanup)
        try:
            dimension.workload(run)
        except FAULTS as error:
            run.failures.append(str(error))
        return Outcome(size, run.costs, "; ".join(run.failures) if run.failures else None)
