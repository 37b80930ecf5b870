"""A Java producer changes to version 2 of the transaction protocol during an upgrade from `OTHER_VERSION_BIN`."""

import subprocess
import unittest

from qa.servers import TIMEOUT_SECONDS, wait_until

from . import test_transactions
from .test_upgrade import old_programs

NAME = "app.java"


def old_release_has_only_older_protocol() -> bool:
    with old_programs():
        return " 0.3." in subprocess.check_output(["quartet-broker", "--version"], text=True)


@unittest.skipUnless(old_release_has_only_older_protocol(), "only 0.3 has transactions without version 2")
class Upgrade(test_transactions.CopyTest):
    @classmethod
    def setUpClass(cls) -> None:
        with old_programs():
            super().setUpClass()

    def epoch(self) -> int:
        return int(self.rest("GET", f"transactions/{NAME}")["producer_epoch"])

    def restart(self, number: int) -> None:
        node = self.cluster.nodes[number]
        self.cluster.kill(node)
        self.cluster.start(node)
        self.wait_for_commits([NAME], node)

    def test_running_producer_raises_epochs_only_after_last_broker_is_upgraded(self) -> None:
        with self.copying({NAME: test_transactions.COPIERS[NAME]}, records_per_second=20) as processes:
            self.wait_for_commits([NAME], self.cluster.nodes[0])
            copier = processes[NAME]
            first_epoch = self.epoch()
            self.restart(0)
            self.restart(1)
            self.assertEqual(self.epoch(), first_epoch)
            self.restart(2)
            # A client reads the features only when it connects.
            self.restart(0)
            wait_until("each commit raises the epoch", lambda: self.epoch() > first_epoch + 5, 3 * TIMEOUT_SECONDS)
            self.assertIsNone(copier.poll())
        self.producer(NAME)
        self.assert_exact_copies(NAME)
