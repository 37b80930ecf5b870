"""ioredis, node-redis and the Express middleware that uses them."""

from .cluster import SOURCES, TOOLS
from .fixture import ClusterTest


class NodeJs(ClusterTest):
    def test_clients_and_middleware(self):
        self.run_through_failover("env", f"NODE_PATH={TOOLS}/node_modules", "node", SOURCES / "clients.cjs")
