"""A rolling upgrade from the release whose programs are in `OTHER_VERSION_BIN`."""

import json
import os
import re
import threading
import unittest
from dataclasses import replace
from pathlib import Path
from unittest import mock

import redis
from qa.servers import request, start, succeed, wait_until

from .cluster import LOOPBACK, Cluster
from .test_operations import contents, fill

ELEMENTS = 10_000
HALF_MIB = b"x" * 2**19


def status(node):
    wait_until("the node has started", lambda: request(node.port, "GET", "/v1/replication").status == 200)
    return succeed(node.port, "GET", "/v1/replication").json()


class Writer(threading.Thread):
    """Adds numbers to a collection of each type in one transaction, and records the acknowledged ones."""

    def __init__(self, cluster):
        super().__init__()
        self.client = cluster.client()
        self.acknowledged = []
        self.stopping = threading.Event()

    def run(self):
        number = ELEMENTS
        while not self.stopping.wait(0.02):
            try:
                add(self.client, [number])
                self.acknowledged.append(number)
            except redis.RedisError:
                pass
            number += 1

    def await_progress(self):
        count = len(self.acknowledged)
        wait_until("further writes are acknowledged", lambda: len(self.acknowledged) > count + 2)

    def stop(self):
        self.stopping.set()
        self.join()


def add(client, numbers):
    transaction = client.pipeline()
    transaction.hset("hash", mapping={number: number for number in numbers})
    transaction.rpush("list", *numbers)
    transaction.sadd("set", *numbers)
    transaction.zadd("zset", {number: number for number in numbers})
    transaction.execute()


class Upgrade(unittest.TestCase):
    def setUp(self):
        self.cluster = Cluster()
        self.addCleanup(self.cluster.close)

    def restart(self, node, is_old):
        if node.name in self.cluster.processes:
            wait_until("the node is ready", lambda: request(node.port, "GET", "/readyz").status == 200)
            self.cluster.kill(node.name)
        with mock.patch.dict(os.environ, PATH=os.environ["OTHER_VERSION_BIN" if is_old else "PATH"]):
            self.cluster.start(replace(node, settings=re.sub("redis.*", "", node.settings)) if is_old else node)

    def start_old(self, node):
        """Starts the old program with its Redis listener."""
        with mock.patch.dict(os.environ, PATH=os.environ["OTHER_VERSION_BIN"]):
            self.cluster.start(node)

    def promote(self, node):
        wait_until("the node leads", lambda: request(node.port, "POST", "/v1/replication/promote", {}).status == 200)

    def run_old(self, *arguments):
        """Runs the old program, which must fail, and returns the error that says why."""
        with self.assertRaises(RuntimeError) as failure:
            self.cluster.run(Path(os.environ["OTHER_VERSION_BIN"], "quartet-replica"), *arguments)
        return str(failure.exception)

    def require_old_listener(self):
        version = self.cluster.run(Path(os.environ["OTHER_VERSION_BIN"], "quartet-replica"), "--version")
        if "0.2.0" not in version:
            self.skipTest("only release 0.2.0 has Redis collections that are one value")

    def test_data_survives_old_primary_and_rollback(self):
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

    def test_large_collections_are_written_throughout_and_convert_after_last_node(self):
        self.require_old_listener()
        first, second, third = self.cluster.nodes
        for node in self.cluster.nodes:
            self.start_old(node)
        add(self.cluster.client(), range(ELEMENTS))
        self.cluster.client().rpush("growing", HALF_MIB)
        writer = Writer(self.cluster)
        writer.start()
        self.addCleanup(writer.stop)

        self.promote(third)
        for node in (first, second):
            self.restart(node, is_old=False)
            writer.await_progress()
        self.promote(first)
        writer.await_progress()
        wait_until("one node is left to upgrade", lambda: status(first).get("outdated_nodes") == [third.name])
        printed = self.cluster.run("quartet", "replica", "status", f"--endpoint=127.0.0.1:{first.port}")
        self.assertIn(f"collections and streams: {third.name}", printed)
        with self.assertRaisesRegex(redis.ResponseError, "would exceed 1048576 bytes.*to upgrade"):
            self.cluster.client().rpush("growing", HALF_MIB)
        with self.assertRaisesRegex(redis.ResponseError, "cannot create a stream"):
            self.cluster.client().xadd("stream", {"a": 1})
        self.assertNotIn("min_release", status(first))

        self.restart(third, is_old=False)
        wait_until("the collections are converted", lambda: "min_release" in status(third))
        self.cluster.kill(first.name)
        writer.await_progress()
        writer.stop()
        client = self.cluster.client()
        self.assertEqual(client.rpush("growing", HALF_MIB), 2)
        client.xadd("stream", {"a": 1})
        numbers = [int(number) for number in client.lrange("list", 0, -1)]
        self.assertEqual(numbers, sorted(set(numbers)))
        self.assertLessEqual({*range(ELEMENTS), *writer.acknowledged}, set(numbers))
        self.assertEqual([int(number) for number in client.zrange("zset", 0, -1)], numbers)
        self.assertEqual(sorted(map(int, client.smembers("set"))), numbers)
        self.assertEqual(sorted(map(int, client.hvals("hash"))), numbers)
        self.cluster.start(first)
        wait_until("the node is ready", lambda: request(first.port, "GET", "/readyz").status == 200)
        self.assertTrue(json.loads(self.cluster.rest("GET", "replication/verify?count=true"))["equal"])

    def test_rollback_ends_with_first_large_collection(self):
        self.require_old_listener()
        first, _, third = self.cluster.nodes
        self.cluster.start()
        self.promote(first)
        self.cluster.client().set("plain", 1)
        self.restart(third, is_old=True)
        wait_until("the rollback is noticed", lambda: status(first).get("outdated_nodes") == [third.name])
        add(self.cluster.client(), range(1000))
        self.restart(third, is_old=False)
        wait_until("the upgrade is noticed", lambda: "outdated_nodes" not in status(first))
        add(self.cluster.client(), [1000])
        wait_until("the node has the elements", lambda: "min_release" in status(third))

        self.cluster.kill(third.name)
        self.assertIn("start a newer release", self.run_old("--data-dir", third.name))
        self.cluster.run("quartet", "replica", "snapshot", "backup", f"--endpoint=127.0.0.1:{first.port}")
        self.assertIn("invalid snapshot", self.run_old("restore", "--from=backup", "--data-dir=old"))
        self.cluster.run("quartet-replica", "restore", "--from=backup", "--data-dir=restored")
        self.assertIn("start a newer release", self.run_old("--data-dir=restored"))

        # With a new directory, the old program starts but gets no data.
        (self.cluster.directory / third.name).rename(self.cluster.directory / "aside")
        self.start_old(third)
        wait_until("the old node reports why", lambda: "need release 0.3.0" in (status(third).get("fault") or ""))
        wait_until("the primary names it", lambda: third.name in str(status(first).get("warnings")))
        self.assertEqual(status(third)["commit_index"], 0)
        self.assertEqual(self.cluster.client().rpush("list", "more"), 1002)

    def test_old_follower_delays_conversion_and_is_rejected_after_it(self):
        self.require_old_listener()
        first, second, _ = self.cluster.nodes
        self.cluster.start()
        self.promote(first)
        source = f'role = "replica", follow = "{second.name}"'
        settings = re.sub("redis.*", "", first.settings).replace('failover = "lease"', source)
        follower = replace(first, name="follower", port=first.port + 20, settings=settings)

        def start_follower(name, path):
            with mock.patch.dict(os.environ, PATH=path):
                self.cluster.processes[name] = start(replace(follower, name=name), self.cluster.directory)
            self.cluster.await_listener(name, LOOPBACK, follower.port)

        start_follower("follower", os.environ["OTHER_VERSION_BIN"])
        wait_until("the follower is noticed", lambda: status(first).get("outdated_nodes") == ["follower"])
        add(self.cluster.client(), range(1000))
        self.assertNotIn("min_release", status(first))
        self.cluster.kill("follower")
        start_follower("follower", os.environ["PATH"])
        wait_until("the upgrade is noticed", lambda: "outdated_nodes" not in status(first))
        add(self.cluster.client(), [1000])
        self.assertIn("min_release", status(first))

        self.cluster.kill("follower")
        start_follower("late", os.environ["OTHER_VERSION_BIN"])
        wait_until("the follower reports why", lambda: "need release 0.3.0" in (status(follower).get("fault") or ""))
        self.assertEqual(status(follower)["commit_index"], 0)

    def test_pubsub_works_unless_primary_is_old(self):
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
        wait_until("the replica has a link", lambda: status(second)["pubsub"]["connected"])
        with replica.pubsub() as subscriber:
            subscriber.subscribe("news")
            self.assertEqual(subscriber.get_message(timeout=60)["type"], "subscribe")
            redis.Redis.from_url(self.cluster.url(first)).pipeline().set("a", 1).publish("news", "written").execute()
            self.assertEqual(subscriber.get_message(timeout=60)["data"], b"written")
        self.assertIn(b'"equal":true', succeed(first.port, "GET", "/v1/replication/verify").body)
