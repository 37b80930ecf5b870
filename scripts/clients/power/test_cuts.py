"""Power cuts lose no acknowledged write."""

from .disk import Stop
from .fixture import PowerTest
from .models import LONG_VALUES
from .triggers import CHECKPOINT_SYNCS, InCheckpoint, InLongWrite


class Cuts(PowerTest):
    def write_and_cut_again(self) -> None:
        self.write_briefly()
        self.cut_power()
        self.restart_and_verify()

    def test_cut_at_each_sync_of_checkpoint_loses_nothing(self) -> None:
        self.write_until(InCheckpoint(len(CHECKPOINT_SYNCS)))
        self.cut_power()
        self.restart_and_verify()
        self.await_compaction()
        first_torn = self.random.randrange(2)
        for syncs in range(len(CHECKPOINT_SYNCS)):
            self.write_until(InCheckpoint(syncs))
            self.cut_power(is_torn=syncs % 2 == first_torn)
            self.restart_and_verify()
        self.write_and_cut_again()
        self.assertGreater(self.compared_digests, 0)

    def test_cut_inside_long_write_applies_all_or_nothing(self) -> None:
        def cut(trigger: InLongWrite, *, is_torn: bool = False) -> None:
            self.write_until(trigger)
            before = self.long_writer.acknowledged
            self.cut_power(is_torn=is_torn)
            self.restart_and_verify()
            is_applied = self.long_writer.acknowledged != before
            print(f"with {len(trigger.durable)} of {LONG_VALUES} values durable, {is_applied=}", end=" ", flush=True)
            if trigger.stop is Stop.BEFORE and not is_torn:
                self.assertFalse(is_applied)

        cut(InLongWrite(1, Stop.BEFORE))
        self.long_writer.write()
        self.await_compaction()
        cut(InLongWrite(LONG_VALUES // 2, Stop.BEFORE), is_torn=True)
        cut(InLongWrite(LONG_VALUES, Stop.BEFORE))
        cut(InLongWrite(LONG_VALUES, Stop.AFTER))
        self.write_and_cut_again()

    def test_cut_after_restart_from_unsynced_checkpoint_loses_nothing(self) -> None:
        # fjall moves its first run to the last level when it opens, which also syncs the manifest.
        self.write_until(InCheckpoint(len(CHECKPOINT_SYNCS)))
        self.restart_and_verify()
        # A killed process leaves the renamed manifest in the kernel's cache, where the next one finds it.
        self.write_until(InCheckpoint(len(CHECKPOINT_SYNCS) - 1))
        self.restart_and_verify()
        self.await_compaction()
        self.write_and_cut_again()
        self.write_briefly()
