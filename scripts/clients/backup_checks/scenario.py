"""The scenario that all faults share: load, a fault, a mistake, a restore, and further use."""

import itertools
import tempfile
import threading
import time
import unittest
from collections.abc import Callable
from pathlib import Path

from clients.backup_checks.archive import Archive
from clients.backup_checks.cluster import Cluster
from qa import servers

# Several bases then fall into each scenario.
ARCHIVER_FLAGS = ("--base-every", "4s")


class Load:
    """One client that writes numbered records, one after the other."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.started = 0
        self.acknowledged: dict[str, float] = {}
        """The time of each acknowledgement."""
        self.stopping = threading.Event()
        self.thread = threading.Thread(target=self.run)
        self.thread.start()

    def run(self) -> None:
        for number in itertools.count(1):
            self.started = number
            if self.cluster.attempt(*self.cluster.write_request("load", f"n{number}")):
                self.acknowledged[f"n{number}"] = time.time()
            elif self.stopping.wait(0.05):
                return
            if self.stopping.is_set():
                return

    def await_writes(self, count: int) -> None:
        wanted = len(self.acknowledged) + count
        servers.wait_until(f"{count} more writes are acknowledged", lambda: len(self.acknowledged) >= wanted, 180)

    def stop(self) -> None:
        self.stopping.set()
        self.thread.join()


class Scenario(unittest.TestCase):
    cluster_type = Cluster

    def setUp(self) -> None:
        self.directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.archive = Archive(str(self.directory / "archive"), self.directory)
        self.addCleanup(lambda: self.archive.kill_archiver())

    def start_cluster(self, service: str, name: str = "original", count: int = 3) -> Cluster:
        cluster = self.cluster_type(service, self.directory / name, count)
        self.addCleanup(cluster.kill)
        cluster.start()
        cluster.create_collections()
        return cluster

    def start_archived_load(self, service: str) -> Load:
        cluster = self.start_cluster(service)
        for number in range(20):
            cluster.write("orders", f"before-archive-{number}")
        load = Load(cluster)
        self.addCleanup(load.stop)
        self.archive.start_archiver(cluster, *ARCHIVER_FLAGS)
        self.archive.await_present()
        return load

    def restore(self, service: str, until: str, name: str = "restored") -> Cluster:
        cluster = self.archive.restore(service, self.directory / name, until)
        self.addCleanup(cluster.kill)
        return cluster

    def check_recovery(self, service: str, inject_faults: Callable[[Load], None]) -> None:
        load = self.start_archived_load(service)
        cluster = load.cluster
        inject_faults(load)
        for number in range(20):
            cluster.write("orders", f"after-fault-{number}")
        load.await_writes(20)

        orders = cluster.read("orders")
        acknowledged = set(load.acknowledged.copy())
        # A restore to a time omits the whole millisecond of the mistake.
        load.await_writes(5)
        cluster.destroy("orders")
        last_concurrent = load.started
        load.await_writes(20)
        self.archive.await_present()
        load.stop()
        self.archive.stop_archiver()
        cluster.kill()

        listing = self.archive.query("list")
        self.assertEqual((len(listing["ranges"]), listing["gaps"], listing["defects"]), (1, [], []), listing)
        # The first one, because the client repeats a request that has timed out.
        mistake = self.archive.query("operations", "--grep", "orders")["operations"][0]
        restored = self.restore(service, mistake["until"])
        self.assertGreaterEqual(len(orders), 40)
        self.assertEqual(restored.read("orders"), orders)
        records = restored.records("load")
        self.assertEqual(acknowledged - records, set())
        self.assertLessEqual(max(int(record[1:]) for record in records), last_concurrent)
        self.check_further_use(restored)

    def check_further_use(self, restored: Cluster) -> None:
        """The restored cluster accepts writes, and continues the archive."""
        self.archive.start_archiver(restored)
        self.archive.await_present()
        restored.write("orders", "after-restore")
        self.assertIn("after-restore", restored.records("orders"))
        self.archive.await_present()
        self.archive.stop_archiver()
        before, after = self.archive.query("list")["ranges"]
        self.assertNotEqual(before["cluster"], after["cluster"])
        self.assertGreaterEqual(self.archive.query("verify")["checked_sets"], 2)
