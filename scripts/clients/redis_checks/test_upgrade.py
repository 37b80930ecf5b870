"""A rolling upgrade from the release whose programs are in `OTHER_VERSION_BIN`."""

import os
import re
import unittest
from dataclasses import replace
from unittest import mock

import redis
from qa.servers import request, succeed, wait_until

from .cluster import Cluster
from .test_operations import contents, fill


def status_of(node):
    return succeed(node.port, "GET", "/v1/replication").body


class Upgrade(unittest.TestCase):
    def restart(self, node, is_old):
        if node.name in self.cluster.processes:
            wait_until("the node is ready", lambda: request(node.port, "GET", "/readyz").status == 200)
            self.cluster.kill(node.name)
        with mock.patch.dict(os.environ, PATH=os.environ["OTHER_VERSION_BIN" if is_old else "PATH"]):
            self.cluster.start(replace(node, settings=re.sub("redis.*", "", node.settings)) if is_old else node)

    def promote(self, node):
        wait_until("the node leads", lambda: request(node.port, "POST", "/v1/replication/promote", {}).status == 200)

    def test_data_survives_old_primary_and_rollback(self):
        self.cluster = Cluster()
        self.addCleanup(self.cluster.close)
        first, second, _ = self.cluster.nodes
        for node in self.cluster.nodes:
            self.restart(node, is_old=True)
        wait_until("a key is written", lambda: request(first.port, "PUT", "/v1/kv/old", b"1").status < 300)

        # Killing the primary would start an election that competes with the promotion.
        self.promote(second)
        self.restart(first, is_old=False)
        self.promote(first)
        self.assertEqual(self.cluster.client().incr("old"), 2)
        client = redis.Redis.from_url(self.cluster.url(), db=3)
        fill(client)
        expected = contents(client)

        self.promote(second)
        self.restart(first, is_old=True)
        self.assertIn(b'"equal":true', succeed(second.port, "GET", "/v1/replication/verify").body)
        for node in self.cluster.nodes:
            self.restart(node, is_old=False)
        self.promote(second)
        self.assertEqual(contents(redis.Redis.from_url(self.cluster.url(), db=3)), expected)

    def test_pubsub_works_unless_primary_is_old(self):
        self.cluster = Cluster()
        self.addCleanup(self.cluster.close)
        first, second, old = self.cluster.nodes
        for node in self.cluster.nodes:
            self.restart(node, is_old=node == old)
        replica = redis.Redis.from_url(self.cluster.url(second))

        def is_rejected():
            try:
                replica.publish("news", "lost")
            except redis.RedisError as error:
                return "later than 0.2.0" in str(error)
            return False

        self.promote(old)
        wait_until("PUBLISH names the old release", is_rejected)

        self.promote(first)
        wait_until("the replica has a link", lambda: b'"pubsub":{"connected":true' in status_of(second))
        with replica.pubsub() as subscriber:
            subscriber.subscribe("news")
            self.assertEqual(subscriber.get_message(timeout=60)["type"], "subscribe")
            redis.Redis.from_url(self.cluster.url(first)).pipeline().set("a", 1).publish("news", "written").execute()
            self.assertEqual(subscriber.get_message(timeout=60)["data"], b"written")
        self.assertIn(b'"equal":true', succeed(first.port, "GET", "/v1/replication/verify").body)
