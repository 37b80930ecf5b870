"""franz-go and Sarama."""

from .cluster import TOOLS
from .fixture import ClusterTest
from .scram_fixture import ScramTest


class Go(ClusterTest):
    def test_produces_and_consumes_in_group(self):
        self.create("numbers", 3)
        self.cluster.run(TOOLS / "franz", self.cluster.bootstrap)
        self.assert_group_has_consumed("franz", 1000)

    def test_sarama_works_with_fixed_versions(self):
        versions = ["2.1.0", "2.4.0", "2.8.0", "3.6.0", "4.0.0"]
        self.cluster.run(TOOLS / "sarama-fixed-versions", self.cluster.bootstrap, *versions)

    def test_sarama_works_with_negotiated_versions(self):
        self.cluster.run(TOOLS / "sarama", self.cluster.bootstrap, "2.8.0", "4.1.0")


class Scram(ScramTest):
    def test_produces_and_consumes_in_group(self):
        self.create("numbers", 3)
        self.run_with_each_mechanism(TOOLS / "franz", self.cluster.bootstrap)
