"""A replica store with two groups of three nodes."""

from clients.backup_checks.sharded_cluster import ShardedCluster
from qa.servers import wait_until

from .deployment import Release
from .fixture import UpgradeTest
from .workloads import replica


class ShardedStore(UpgradeTest):
    def move_slots(self, slots, group, expected_counts):
        node = self.deployment.nodes_of("replica")[0]
        self.deployment.run_cli(node, "replica", "move", slots, f"--to={group}", "--wait")

        def is_moved():
            groups = self.deployment.call(node, "GET", "/v1/slots")["groups"]
            return [entry["count"] for entry in groups] == expected_counts

        wait_until(f"the groups have {expected_counts} slots", is_moved)
        self.await_progress_on_every_node()

    def test_upgrade_with_slot_moves_keeps_every_write(self):
        layout = ShardedCluster("replica", self.directory / "cluster")
        self.deploy(layout.groups, layout.directory)
        self.start_load(replica.ShardedKeys, "sharded-keys", "replica")
        self.await_progress_on_every_node()
        self.move_slots("512-1023", "g1", [512, 512])
        self.deployment.take_backups()
        for node in self.deployment.nodes_of("replica"):
            self.replace(node, Release.NEW)
            self.move_slots("0-255", "g1", [256, 768])
            self.move_slots("0-255", "g0", [512, 512])
        self.verify()
