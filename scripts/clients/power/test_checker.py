"""The checks fail on known-bad runs."""

from .fixture import PowerTest
from .triggers import CHECKPOINT_SYNCS, InCheckpoint
from .writer import WrongState


class KnownBadRuns(PowerTest):
    def test_node_without_syncs_survives_kill_but_not_cut(self) -> None:
        self.write_briefly()
        self.disk.ignores = lambda _: True
        self.write_briefly()
        self.kill()
        self.restart_and_verify()
        self.cut_power()
        self.assertRaises(WrongState, self.restart_and_verify)
        for writer in self.writers:
            self.assertRaises(WrongState, writer.verify)

    def test_checkpoint_without_directory_sync_is_detected(self) -> None:
        self.disk.ignores = lambda sync: sync.path.endswith("/tables")
        self.write_until(InCheckpoint(len(CHECKPOINT_SYNCS)))
        self.cut_power()
        self.assertRaisesRegex((AssertionError, RuntimeError), "stored state is corrupt", self.restart_and_verify)

    def test_partly_applied_long_write_is_detected(self) -> None:
        writer = self.long_writer
        before = writer.acknowledged
        writer.write()
        writer.in_flight = writer.acknowledged
        writer.acknowledged = before
        self.client.delete("long-value:1")
        self.assertRaises(WrongState, writer.verify)
