"""A restore to the moment before a mistake, after the leader was killed."""

from clients.backup_checks.scenario import Load, Scenario


def kill_leader(load: Load) -> None:
    load.cluster.leader().kill()
    load.await_writes(50)


class FailoverTest(Scenario):
    def test_coordinator(self) -> None:
        self.check_recovery("coordinator", kill_leader)

    def test_broker(self) -> None:
        self.check_recovery("broker", kill_leader)

    def test_replica(self) -> None:
        self.check_recovery("replica", kill_leader)
