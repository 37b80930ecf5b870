"""redis-cli, the import from Redis, and a restore."""

import json
import shutil
import threading

import redis

from .fixture import REDIS_PORT, ClusterTest


def fill(client):
    client.set(b"binary\xff\n", b"\x00", px=600_000)
    client.set("large", b"x" * 2**22)
    client.hset("hash", mapping={f"field{number}": number for number in range(1000)})
    client.rpush("list", "b", "a", "b")
    client.sadd("set", 3, 1, "a")
    client.zadd("zset", {"a": 0.1, "b": float("inf")})
    client.expire("zset", 600)


def contents(client):
    strings = client.mget(b"binary\xff\n", "large"), [client.ttl(key) > 300 for key in (b"binary\xff\n", "zset", "set")]
    collections = client.hgetall("hash"), client.lrange("list", 0, -1), client.smembers("set")
    return strings, collections, client.zrange("zset", 0, -1, withscores=True)


class Import(ClusterTest):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.cluster.start_redis(REDIS_PORT, "requirepass p@ss\ndatabases 32")

    def setUp(self):
        super().setUp()
        self.source().flushall()

    def source(self, database=0):
        return redis.Redis(port=REDIS_PORT, password="p@ss", db=database)

    def run_import(self, *flags, status=0):
        """Returns the reason for each key that was not copied, and the number of the others."""
        follower = next(node for node in self.cluster.nodes if node != self.cluster.primary())
        urls = f"--from=redis://:p%40ss@127.0.0.1:{REDIS_PORT}", f"--to={self.cluster.url(follower).partition('@')[2]}"
        command = "quartet", "--token", self.cluster.token, "--output=json", "replica", "import-redis", *urls, *flags
        *rejected, summary = map(json.loads, self.cluster.run(*command, status=status).splitlines())
        return {it["key"]: it["reason"] for it in rejected}, summary["copied"]

    def test_redis_cli(self):
        cli = "redis-cli", "-u", self.cluster.url().replace("//:", "//default:")
        self.assertEqual(self.cluster.run(*cli, "-3", "hset", "user", "name", "alice"), "1\n")
        self.assertEqual(self.cluster.run(*cli, "--scan"), "user\n")
        piped = self.cluster.run("sh", "-c", f"seq -f 'set key%.0f 1' 5000 | {' '.join(cli)} --pipe")
        self.assertIn("errors: 0, replies: 5000", piped)

    def test_hyperloglogs_keep_their_counts(self):
        source = self.source()
        source.pfadd("sparse", *range(100))
        source.pfadd("dense", *range(50_000))
        self.assertEqual(self.run_import(), ({}, 2))
        for client in (source, self.client):
            client.pfadd("sparse", "new")
        for keys in (["sparse"], ["dense"], ["sparse", "dense"]):
            self.assertEqual(self.client.pfcount(*keys), source.pfcount(*keys))

    def test_all_types_and_databases_are_copied(self):
        fill(self.source())
        self.source(5).mset({f"key{number}": number for number in range(3000)})
        for _ in range(2):
            self.assertEqual(self.run_import(), ({}, 3006))
        self.assertEqual(contents(self.connect()), contents(self.source()))
        self.assertEqual((self.connect(db=5).dbsize(), self.connect(db=5).get("key7")), (3000, b"7"))

    def test_every_key_that_is_not_copied_is_named(self):
        source = self.source()
        source.mset({"fine": 1, "": 1, "k" * 1025: 1, "huge": b"x" * (2**22 + 1), "taken": "new"})
        source.xadd("stream", {"a": 1})
        source.rpush("long", *[b"x" * 2**19] * 3)
        source.rpush("longer", *[b"x" * 2**20] * 40)
        source.hset("expiring", "field", 1)
        source.hexpire("expiring", 600, "field")
        self.source(20).set("distant", 1)
        self.client.mset({"taken": "old", "own": 1})
        rejected, copied = self.run_import(status=1)
        names = {"", "k" * 1025, "huge", "stream", "long", "longer", "expiring", "distant"}
        self.assertEqual((set(rejected), copied, self.client.get("taken")), (names | {"taken"}, 1, b"old"))
        self.assertEqual(set(self.run_import("--replace", status=1)[0]), names)
        self.assertEqual(self.client.mget("taken", "own", "fine"), [b"new", b"1", b"1"])

    def test_key_that_keeps_changing_is_named(self):
        source, stop = self.source(), threading.Event()
        source.mset({f"key{number}": number for number in range(2000)} | {"busy": 0})

        def write():
            while not stop.is_set():
                source.incr("busy")

        threading.Thread(target=write).start()
        self.addCleanup(stop.set)
        rejected, copied = self.run_import(status=1)
        self.assertEqual((list(rejected), copied), (["busy"], 2000))


class Restore(ClusterTest):
    def test_all_types_and_databases_are_restored(self):
        for database in (0, 15):
            fill(self.connect(db=database))
        expected, first = contents(self.connect()), self.cluster.nodes[0]
        (self.cluster.directory / "backup").write_bytes(self.cluster.rest("GET", "snapshot"))
        for node in self.cluster.nodes:
            self.cluster.kill(node.name)
            shutil.rmtree(self.cluster.directory / node.name)
        self.cluster.run("quartet-replica", "restore", "--from=backup", "--data-dir", first.name)
        self.cluster.start()
        self.await_members()
        self.cluster.kill(first.name)
        self.assertEqual([contents(self.connect(db=database)) for database in (0, 15)], [expected] * 2)
