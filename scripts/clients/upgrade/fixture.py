"""The base of the tests, which replace one node at a time while workloads run."""

import tempfile
import unittest
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from qa.servers import check_running

from .deployment import Deployment, Node, Release
from .load import Load, Workload


class UpgradeTest(unittest.TestCase):
    def setUp(self) -> None:
        self.directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.loads: list[Load] = []
        self.is_verified = False

    def deploy(self, entries: Sequence[dict[str, Any]], directory: Path) -> None:
        self.deployment = Deployment(entries, directory)
        self.addCleanup(self.stop_clients_and_nodes)
        self.deployment.start()

    def stop_clients_and_nodes(self) -> None:
        if not self.is_verified:
            print(self.deployment.logs(), flush=True)
        for load in self.loads:
            load.close()
        self.deployment.close()
        for load in self.loads:
            load.join()

    def start_load(
        self, workload: type[Workload], name: str, service: str, listener: str = "listen", **arguments: Any
    ) -> None:
        addresses = self.deployment.addresses(service, listener)
        self.loads.append(Load(workload(name, addresses, self.deployment.token, **arguments)))

    def await_progress_on_every_node(self) -> None:
        counts = {load: load.count for load in self.loads}
        for load, count in counts.items():
            load.await_progress_on_every_node(count)

    def replace(self, node: Node, release: Release) -> None:
        """Every workload must advance while the node is down, and through every node afterwards."""
        print(f"{node.name}: {node.release.name.lower()} -> {release.name.lower()}", flush=True)
        with self.deployment.replacing(node, release):
            counts = {load: load.count for load in self.loads}
            for load, count in counts.items():
                load.await_write(count)
        self.await_progress_on_every_node()

    def verify(self) -> None:
        """Checks that every acknowledged write is present, and that the replicas of each group have the same data."""
        for load in self.loads:
            load.stops_writing.set()
        for load in self.loads:
            load.finish()
            print(load.summary(), flush=True)
        for node in self.deployment.nodes_of("replica"):
            comparison = self.deployment.call(node, "GET", "/v1/replication/verify")
            self.assertTrue(comparison["equal"], comparison)
        for name, process in self.deployment.processes.items():
            check_running(name, process, self.deployment.directory)
            self.assertNotIn("panicked", process.log.read_text(), name)
        self.is_verified = True
