"""BullMQ, whose queues are scripts over lists, sorted sets and a stream of events."""

from .cluster import SOURCES, TOOLS, Cluster
from .fixture import ClusterTest


class BullMq(ClusterTest):
    @classmethod
    def new_cluster(cls):
        # The longest time limit keeps a busy machine from ending a short script.
        cluster = Cluster(settings="redis.script_timeout_ms = 1000")
        cluster.require_token()
        return cluster

    def test_all_kinds_of_jobs_run_and_none_is_lost_while_primary_stalls(self):
        modules = f"NODE_PATH={TOOLS}/bullmq/node_modules"
        self.run_through_pause("env", modules, "node", SOURCES / "bullmq.cjs", stays_paused=True)
