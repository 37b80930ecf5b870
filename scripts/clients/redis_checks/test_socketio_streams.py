"""The Socket.IO adapter for Redis streams."""

from .cluster import SOURCES, TOOLS
from .fixture import ClusterTest


class SocketIoStreams(ClusterTest):
    def test_broadcasts_reach_all_servers_in_order_while_primary_stalls(self):
        modules = f"NODE_PATH={TOOLS}/socketio_streams/node_modules"
        self.run_through_pause("env", modules, "node", SOURCES / "socketio_streams.cjs", stays_paused=True)
