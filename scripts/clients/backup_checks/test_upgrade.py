"""A restore to the moment before a mistake in a cluster whose first node runs 0.2.0, and leads for a while."""

import os
from pathlib import Path

from clients.backup_checks.cluster import Cluster
from clients.backup_checks.scenario import Load, Scenario
from qa import launcher, servers


class MixedCluster(Cluster):
    def __init__(self, service: str, directory: Path, count: int = 3) -> None:
        super().__init__(service, directory, count - 1)
        program = f"{os.environ['OTHER_VERSION_BIN']}/quartet-{service}"
        self.groups.insert(-1, {"service": service, "program": program})
        # The old node would reject a token file with the role `archive`.
        self.shared_settings["tokens"] = {name: {"roles": ["admin"]} for name in ("admin", "archiver")}

    def create_collections(self) -> None:
        self.transfer_leadership(self.nodes[1])

    def transfer_leadership(self, node: launcher.Process) -> None:
        def is_leader() -> bool:
            if self.service == "replica":
                self.request(node, "POST", "/v1/replication/promote")
            elif status := self.request(node, "POST", "/v3/maintenance/status", {}):
                target = {"targetID": status.json()["header"]["member_id"]}
                self.request(self.leader(), "POST", "/v3/maintenance/transfer-leadership", target)
            return self.is_leader(node)

        servers.wait_until(f"{node.name} is the leader", is_leader)


class UpgradeTest(Scenario):
    cluster_type = MixedCluster

    def archive_under_old_leader(self, load: Load) -> None:
        load.cluster.transfer_leadership(load.cluster.nodes[0])
        load.await_writes(50)
        self.archive.await_present()

    def pause_under_old_primary(self, load: Load) -> None:
        old, new, _ = load.cluster.nodes
        load.cluster.transfer_leadership(old)
        load.await_writes(50)
        cause = f"the primary `{old.name}` runs a release before 0.3.0"
        servers.wait_until("the archiver reports the cause", lambda: cause in self.archive.log.read_text())
        load.cluster.transfer_leadership(new)
        self.archive.await_present()

    def test_coordinator(self) -> None:
        self.check_recovery("coordinator", self.archive_under_old_leader)

    def test_replica(self) -> None:
        self.check_recovery("replica", self.pause_under_old_primary)
