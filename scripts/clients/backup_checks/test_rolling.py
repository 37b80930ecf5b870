"""A restore to the moment before a mistake in a cluster that was upgraded from `OTHER_VERSION_BIN` while archived."""

import os
from pathlib import Path

from clients.backup_checks.cluster import Cluster
from clients.backup_checks.scenario import Load, Scenario


class ReleasedCluster(Cluster):
    def __init__(self, service: str, directory: Path, count: int = 3) -> None:
        super().__init__(service, directory, count)
        program = f"{os.environ['OTHER_VERSION_BIN']}/quartet-{service}"
        self.groups[-1:] = [{"service": service, "program": program} for _ in range(count)]


class RollingUpgradeTest(Scenario):
    cluster_type = ReleasedCluster

    def upgrade(self, load: Load) -> None:
        cluster = load.cluster
        for node, entry in zip(cluster.nodes, cluster.groups[-len(cluster.nodes) :], strict=True):
            node.terminate()
            node.wait()
            del entry["program"]
            cluster.start()
            load.await_writes(20)
            self.archive.await_present()

    def test_broker(self) -> None:
        self.check_recovery("broker", self.upgrade)

    def test_coordinator(self) -> None:
        self.check_recovery("coordinator", self.upgrade)

    def test_replica(self) -> None:
        self.check_recovery("replica", self.upgrade)
