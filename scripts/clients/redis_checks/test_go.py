"""go-redis."""

from .cluster import TOOLS
from .fixture import ClusterTest


class Go(ClusterTest):
    def test_client_follows_failover(self):
        self.run_through_failover(TOOLS / "go-redis")
