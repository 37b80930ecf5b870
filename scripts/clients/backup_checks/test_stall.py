"""A restore to the moment before a mistake, after the leader that served the archiver was stopped with SIGSTOP."""

import signal

from clients.backup_checks.cluster import Cluster
from clients.backup_checks.scenario import ARCHIVER_FLAGS, Load, Scenario


class ClusterWithLeaderLast(Cluster):
    """The clients use a follower, and the archiver starts with the leader."""

    def create_collections(self) -> None:
        super().create_collections()
        leader = self.leader()
        self.nodes.sort(key=lambda node: node is leader)

    def endpoints(self) -> str:
        return ",".join(reversed(super().endpoints().split(",")))


class StallTest(Scenario):
    cluster_type = ClusterWithLeaderLast

    def stall_leader(self, load: Load) -> None:
        leader = load.cluster.leader()
        leader.send_signal(signal.SIGSTOP)
        load.await_writes(50)
        self.archive.await_present()
        # The new archiver's first request reaches a node that still believes that it is the leader.
        self.archive.kill_archiver()
        self.archive.start_archiver(load.cluster, *ARCHIVER_FLAGS)
        load.await_writes(50)
        leader.send_signal(signal.SIGCONT)
        self.archive.await_present()

    def test_coordinator(self) -> None:
        self.check_recovery("coordinator", self.stall_leader)

    def test_broker(self) -> None:
        self.check_recovery("broker", self.stall_leader)

    def test_replica(self) -> None:
        self.check_recovery("replica", self.stall_leader)
