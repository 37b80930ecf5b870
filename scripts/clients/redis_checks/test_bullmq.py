"""BullMQ, whose queues are scripts over lists, sorted sets and a stream of events."""

from .cluster import SOURCES, TOOLS
from .fixture import ClusterTest


class BullMq(ClusterTest):
    def test_all_kinds_of_jobs_run_and_none_is_lost_while_primary_stalls(self):
        modules = f"NODE_PATH={TOOLS}/bullmq/node_modules"
        self.run_through_pause("env", modules, "node", SOURCES / "bullmq.cjs", stays_paused=True)
