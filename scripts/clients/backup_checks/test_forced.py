"""An archiver that keeps running while its service loses a majority and continues with --force-new-cluster."""

from datetime import UTC, datetime

from clients.backup_checks.scenario import Scenario


class ForcedRecoveryTest(Scenario):
    def check_forced_recovery(self, service: str) -> None:
        cluster = self.start_cluster(service)
        self.archive.start_archiver(cluster)
        self.archive.await_present()
        cluster.write("orders", "before")
        self.archive.await_present()
        moment = datetime.now(UTC)
        self.archive.await_present()

        cluster.kill()
        cluster.groups[-1] |= {"count": 1, "flags": ["--force-new-cluster"]}
        cluster.start()
        self.archive.await_present()
        cluster.write("orders", "after")
        orders = cluster.read("orders")
        self.archive.await_present()
        self.archive.stop_archiver()
        cluster.kill()

        before, after = self.archive.query("list")["ranges"]
        self.assertNotEqual(before["cluster"], after["cluster"])
        newest = self.restore(service, "latest", "newest")
        self.assertEqual(newest.read("orders"), orders)
        self.assertIn("after", newest.records("orders"))
        newest.kill()
        self.assertEqual(self.restore(service, str(moment), "earlier").records("orders"), {"before"})

    def test_coordinator(self) -> None:
        self.check_forced_recovery("coordinator")

    def test_broker(self) -> None:
        self.check_forced_recovery("broker")

    def test_replica(self) -> None:
        self.check_forced_recovery("replica")
