"""The writes that the archive lacks after all nodes were killed under load."""

import random
import time

from clients.backup_checks.scenario import Scenario


class LossTest(Scenario):
    def check_loss(self, service: str) -> None:
        load = self.start_archived_load(service)
        load.await_writes(100)
        self.archive.await_present()
        archived = set(load.acknowledged.copy())
        self.archive.await_present()
        # The loss depends on the time since the last poll, but no assertion does.
        time.sleep(random.uniform(0, 2))
        killed_at = time.time()
        load.cluster.kill()
        load.stop()
        self.archive.stop_archiver()

        records = self.restore(service, "latest").records("load")
        self.assertEqual(archived - records, set())
        acknowledged = list(load.acknowledged)
        missing = [record for record in acknowledged if record not in records]
        self.assertEqual(missing, acknowledged[len(acknowledged) - len(missing) :], "only the newest may be missing")
        seconds = killed_at - load.acknowledged[missing[0]] if missing else 0
        print(f"the archive lacks {len(missing)} of {len(acknowledged)} writes, those of the last {seconds:.2f} s")

    def test_coordinator(self) -> None:
        self.check_loss("coordinator")

    def test_broker(self) -> None:
        self.check_loss("broker")

    def test_replica(self) -> None:
        self.check_loss("replica")
