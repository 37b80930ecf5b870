"""KafkaJS."""

from .cluster import SOURCES, TOOLS
from .fixture import ClusterTest


class Node(ClusterTest):
    def test_produces_and_consumes_in_group(self):
        self.cluster.run(
            "env", f"NODE_PATH={TOOLS}/node_modules", "node", SOURCES / "kafkajs.cjs", self.cluster.bootstrap
        )
        self.assert_group_has_consumed("kafkajs", 1000)
