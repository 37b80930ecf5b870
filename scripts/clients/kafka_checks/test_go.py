"""franz-go."""

from .cluster import TOOLS
from .fixture import ClusterTest
from .scram_fixture import ScramTest


class Go(ClusterTest):
    def test_produces_and_consumes_in_group(self):
        self.create("numbers", 3)
        self.cluster.run(TOOLS / "franz", self.cluster.bootstrap)
        self.assert_group_has_consumed("franz", 1000)


class Scram(ScramTest):
    def test_produces_and_consumes_in_group(self):
        self.create("numbers", 3)
        self.run_with_each_mechanism(TOOLS / "franz", self.cluster.bootstrap)
