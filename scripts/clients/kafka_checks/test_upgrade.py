"""A rolling upgrade from the release whose programs are in `OTHER_VERSION_BIN`."""

import os
import re
from dataclasses import replace
from unittest import mock

from qa.servers import request, wait_until

from . import fixture
from .cluster import Cluster


class Upgrade(fixture.ClusterTest):
    @classmethod
    def setUpClass(cls):
        cls.cluster = Cluster()
        cls.addClassCleanup(cls.cluster.close)
        cls.sent = []

    def start_old(self, *nodes):
        with mock.patch.dict(os.environ, PATH=os.environ["OTHER_VERSION_BIN"]):
            self.cluster.start(*[replace(node, settings=re.sub("kafka.*", "", node.settings)) for node in nodes])

    def publish(self):
        value, port = str(len(self.sent)), self.cluster.nodes[-1].port
        headers = {"idempotency-key": value, "content-type": "text/plain"}
        wait_until(
            "a message is published",
            lambda: request(port, "POST", "/v1/topics/t/messages", value.encode(), headers).status < 300,
        )
        self.sent.append(value.encode())

    def roll(self, nodes, start):
        for node in nodes:
            self.cluster.kill(node)
            start(node)
            self.publish()

    def test_new_entries_wait_for_last_broker(self):
        nodes = self.cluster.nodes
        self.start_old(*nodes)
        self.cluster.rest("PUT", "topics/t", {})
        self.publish()

        self.roll(nodes[:2], self.cluster.start)
        for name, settings in (("Upper", {}), ("hashed", {"key_hash": "murmur2"})):
            self.assertEqual(request(nodes[0].port, "PUT", f"/v1/topics/{name}", settings).status, 409)
        (report,) = self.produce("t", [{"value": b"early"}], message_timeout_ms=3000)
        self.assertIsNotNone(report.error())
        self.roll(nodes[:2], self.start_old)

        self.roll(nodes, self.cluster.start)
        (report,) = self.produce("t", [{"value": b"new"}], enable_idempotence=True)
        self.assertIsNone(report.error())
        consumed = self.consume(self.consumer("group", "t"), len(self.sent) + 1)
        self.assertEqual([message.value() for message in consumed], [*self.sent, b"new"])
