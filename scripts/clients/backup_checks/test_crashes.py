"""A restore to the moment before a mistake, after the archiver was killed at random while a second one ran."""

import random
import time

from clients.backup_checks.archive import Archive
from clients.backup_checks.scenario import ARCHIVER_FLAGS, Load, Scenario

CRASHES = 12


class CrashTest(Scenario):
    def crash_archiver(self, load: Load) -> None:
        competitor = Archive(self.archive.location, self.directory)
        self.addCleanup(competitor.kill_archiver)
        for crash in range(CRASHES):
            if crash == CRASHES // 2:
                competitor.start_archiver(load.cluster, *ARCHIVER_FLAGS)
            # Any instant is valid, so nothing depends on this time.
            time.sleep(random.uniform(0, 1.5))
            self.archive.kill_archiver()
            self.archive.start_archiver(load.cluster, *ARCHIVER_FLAGS)
        competitor.kill_archiver()

    def test_coordinator(self) -> None:
        self.check_recovery("coordinator", self.crash_archiver)

    def test_broker(self) -> None:
        self.check_recovery("broker", self.crash_archiver)

    def test_replica(self) -> None:
        self.check_recovery("replica", self.crash_archiver)
