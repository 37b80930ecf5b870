"""KafkaJS."""

from .cluster import SOURCES, TOOLS
from .fixture import ClusterTest
from .scram_fixture import ScramTest


class Node(ClusterTest):
    def test_produces_and_consumes_in_group(self):
        self.cluster.run(
            "env", f"NODE_PATH={TOOLS}/node_modules", "node", SOURCES / "kafkajs.cjs", self.cluster.bootstrap
        )
        self.assert_group_has_consumed("kafkajs", 1000)


class Scram(ScramTest):
    def test_produces_and_consumes_in_group(self):
        modules = f"NODE_PATH={TOOLS}/node_modules"
        self.run_with_each_mechanism(modules, "node", SOURCES / "kafkajs.cjs", self.cluster.bootstrap)
