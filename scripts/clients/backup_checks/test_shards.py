"""A restore of a sharded replica store to the moment before a mistake, after a slot move and a failover."""

from clients.backup_checks.scenario import Load, Scenario
from clients.backup_checks.sharded_cluster import ShardedCluster


def move_slots_and_kill_primary(load: Load) -> None:
    load.cluster.start_rebalance()
    load.cluster.leader().kill()
    load.cluster.await_balance()
    load.await_writes(50)


class ShardTest(Scenario):
    cluster_type = ShardedCluster

    def restore(self, service: str, until: str, name: str = "restored") -> ShardedCluster:
        cluster = ShardedCluster(service, self.directory / name)
        self.addCleanup(cluster.kill)
        for group, nodes in cluster.members.items():
            self.archive.restore_directory(cluster.data_dirs[nodes[0].name], until, "--group", group)
        cluster.start()
        cluster.await_balance()
        return cluster

    def test_replica(self) -> None:
        self.check_recovery("replica", move_slots_and_kill_primary)
