"""redis-cli, the import from Redis, and a restore."""

import json
import os
import shutil
import subprocess
import threading

import redis
from qa.servers import wait_until

from .cluster import LOOPBACK, Cluster
from .fixture import REDIS_PORT, ClusterTest

LARGE_LENGTH = 200_000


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


def stream_state(client, key):
    info = client.xinfo_stream(key)
    names = "length", "last-generated-id", "max-deleted-entry-id", "entries-added"
    groups = []
    for group in client.xinfo_groups(key):
        consumers = [(consumer["name"], consumer["pending"]) for consumer in client.xinfo_consumers(key, group["name"])]
        pending = client.xpending_range(key, group["name"], "-", "+", 10_000)
        deliveries = [(entry["message_id"], entry["consumer"], entry["times_delivered"]) for entry in pending]
        groups.append((group["name"], group["last-delivered-id"], group["entries-read"], consumers, deliveries))
    return [info[name] for name in names], client.xrange(key), groups


def run_import(cluster, command, status):
    """Returns the reason for each key that was not copied, and the number of the others."""
    *rejected, summary = map(json.loads, cluster.run(*command, status=status).splitlines())
    return {it["key"]: it["reason"] for it in rejected}, summary["copied"]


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

    def import_command(self, *flags):
        follower = next(node for node in self.cluster.nodes if node != self.cluster.primary())
        urls = f"--from=redis://:p%40ss@127.0.0.1:{REDIS_PORT}", f"--to={self.cluster.url(follower).partition('@')[2]}"
        return "quartet", "--token", self.cluster.token, "--output=json", "replica", "import-redis", *urls, *flags

    def run_import(self, *flags, status=0):
        return run_import(self.cluster, self.import_command(*flags), status)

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
        source.mset({"fine": 1, "": 1, "k" * 1025: 1, "taken": "new"})
        source.rpush("huge element", *[b"x"] * 2000, b"x" * (2**22 + 1))
        source.hset("large expiring", mapping=dict.fromkeys(range(2000), 1))
        source.hexpire("large expiring", 600, "1999")
        source.hset("expiring", "field", 1)
        source.hexpire("expiring", 600, "field")
        self.source(20).set("distant", 1)
        self.client.mset({"taken": "old", "own": 1})
        rejected, copied = self.run_import("--allow-incomplete", status=1)
        names = {"", "k" * 1025, "expiring", "large expiring", "distant", "own"}
        self.assertEqual((set(rejected), copied, self.client.get("taken")), (names | {"taken"}, 2, b"old"))
        self.assertEqual(set(self.run_import("--replace", "--allow-incomplete", status=1)[0]), names)
        self.assertEqual(self.client.mget("taken", "own", "fine"), [b"new", b"1", b"1"])
        self.assertEqual(self.client.lindex("huge element", -1), source.lindex("huge element", -1))
        self.assertEqual(self.client.dbsize(), 4)

    def test_keys_that_source_has_deleted_are_named_or_deleted(self):
        self.source().mset({"session": 1, "color": 1})
        self.source(5).rpush("jobs", 1)
        self.assertEqual(self.run_import(), ({}, 3))
        self.source().delete("session")
        self.source(5).lpop("jobs")
        self.assertEqual(set(self.run_import("--replace", status=1)[0]), {"session", "jobs"})
        self.assertEqual(self.run_import("--delete-extra"), ({}, 1))
        self.assertEqual((self.client.keys(), self.connect(db=5).keys()), ([b"color"], []))

    def import_large(self, add):
        """Imports the key `large`, to which `add` adds elements by their numbers. Returns both sides."""
        source = self.source()
        for start in range(0, LARGE_LENGTH, 10_000):
            with source.pipeline(transaction=False) as pipeline:
                add(pipeline, range(start, start + 10_000))
                pipeline.execute()
        source.expire("large", 7200)
        self.assertEqual(self.run_import(), ({}, 1))
        target = self.connect()
        self.assertEqual(target.keys(), [b"large"])
        self.assertAlmostEqual(target.pexpiretime("large"), source.pexpiretime("large"), delta=5000)
        return source, target

    def test_large_hash_is_copied(self):
        def add(pipeline, numbers):
            pipeline.hset("large", mapping={b"\xff%d" % number: number for number in numbers})

        source, target = self.import_large(add)
        self.assertTrue(dict(target.hscan_iter("large", count=10_000)) == source.hgetall("large"))

    def test_large_set_is_copied(self):
        source, target = self.import_large(lambda pipeline, numbers: pipeline.sadd("large", *numbers))
        self.assertTrue(set(target.sscan_iter("large", count=10_000)) == set(source.smembers("large")))

    def test_large_list_is_copied(self):
        def add(pipeline, numbers):
            pipeline.rpush("large", *(number % 999 for number in numbers))

        source, target = self.import_large(add)
        self.assertTrue(target.lrange("large", 0, -1) == source.lrange("large", 0, -1))

    def test_large_sorted_set_is_copied(self):
        def add(pipeline, numbers):
            pipeline.zadd("large", {f"member{number}": number % 999 / 10 for number in numbers})

        source, target = self.import_large(add)
        for start in range(0, LARGE_LENGTH + 1, 20_000):
            page = "large", start, start + 19_999
            self.assertTrue(target.zrange(*page, withscores=True) == source.zrange(*page, withscores=True), start)

    def test_large_stream_is_copied(self):
        def add(pipeline, numbers):
            for number in numbers:
                pipeline.xadd("large", {"number": number}, id=f"{number}-1")

        source, target = self.import_large(add)
        for start in range(0, LARGE_LENGTH + 1, 20_000):
            self.assertTrue(target.xrange("large", start, count=20_000) == source.xrange("large", start, count=20_000))

    def test_short_list_of_long_elements_is_copied(self):
        elements = [b"%02d" % number * 2**19 for number in range(40)]
        self.source().rpush("list", *elements)
        self.assertEqual(self.run_import(), ({}, 1))
        self.assertEqual((self.client.llen("list"), self.client.ttl("list")), (40, -1))
        self.assertTrue(all(self.client.lindex("list", index) == elements[index] for index in range(40)))

    def test_one_differing_element_of_large_collection_is_found(self):
        source = self.source()
        source.rpush("list", *range(3000))
        source.hset("hash", mapping=dict.fromkeys(range(3000), 1))
        self.assertEqual(self.run_import(), ({}, 2))
        source.lset("list", 1000, 1001)
        source.lset("list", 1001, 1000)
        source.hset("hash", "2999", 2)
        self.assertEqual(set(self.run_import(status=1)[0]), {"list", "hash"})
        self.assertEqual(self.run_import("--replace"), ({}, 2))
        self.assertEqual((self.client.lindex("list", 1000), self.client.hget("hash", "2999")), (b"1001", b"2"))

    def test_streams_keep_their_groups_and_pending_entries(self):
        source = self.source()
        for number in range(1, 1001):
            source.xadd("jobs", {"number": number, b"\xff": b"\x00"}, id=f"{number}-0")
        source.xgroup_create("jobs", "workers", id=0)
        source.xgroup_create("jobs", "import", id="$")
        source.xgroup_createconsumer("jobs", "workers", "idle")
        source.xreadgroup("workers", "ada", {"jobs": ">"}, count=600)
        source.xack("jobs", "workers", "2-0")
        source.xclaim("jobs", "workers", "grace", 0, ["7-0"], idle=3_600_000)
        source.xdel("jobs", "1000-0", "9-0")
        source.expire("jobs", 3600)
        source.xadd("drained", {"a": 1}, id="5-5", maxlen=0, approximate=False)
        source.xgroup_create("unused", "workers", mkstream=True)
        self.assertEqual(list(self.run_import(status=1)[0]), ["jobs"])
        self.assertEqual(self.run_import("--allow-incomplete"), ({}, 3))

        # The import leaves out the pending ID of the deleted entry.
        source.xack("jobs", "workers", "9-0")
        client = self.connect()
        for key in ("jobs", "drained", "unused"):
            self.assertEqual(stream_state(client, key), stream_state(source, key), key)
        stale = client.xpending_range("jobs", "workers", "-", "+", 10, idle=3_600_000)
        self.assertEqual(([entry["message_id"] for entry in stale], client.ttl("jobs") > 0), ([b"7-0"], True))
        source.xack("jobs", "workers", "500-0")
        self.assertEqual(list(self.run_import(status=1)[0]), ["jobs"])

    def test_streams_that_are_deleted_during_import_are_no_error(self):
        source = self.source()
        keys = [f"result{number}" for number in range(100)]
        for key in keys:
            source.xadd(key, {"a": 1})
        with subprocess.Popen(self.import_command(), stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as process:
            self.addCleanup(process.kill)
            wait_until("the copy starts", lambda: self.client.dbsize() > 0)
            source.delete(*keys)
            self.assertEqual(json.loads(process.communicate(timeout=600)[0])["rejected"], 0)

    def test_interrupted_import_leaves_no_partial_key_and_can_be_repeated(self):
        self.source().rpush("list", *range(20_000))
        with subprocess.Popen(self.import_command(), stdout=subprocess.DEVNULL) as process:
            wait_until("the copy starts", lambda: self.client.dbsize() > 0)
            process.kill()
        for key in self.client.keys("*"):
            is_temporary = key.startswith(b"list:quartet-import:") and self.client.ttl(key) > 0
            self.assertTrue(is_temporary or (key, self.client.llen(key)) == (b"list", 20_000), key)
        self.assertEqual(self.run_import(), ({}, 1))
        self.assertEqual(self.client.lrange("list", 0, -1), self.source().lrange("list", 0, -1))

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


class ImportOfLargeValues(ClusterTest):
    """One node, whose memory budget has space for one value of `VALUE_BYTES`, but not for two."""

    BUDGET_BYTES = 64 * 2**20
    VALUE_BYTES = 40 * 2**20

    @classmethod
    def new_cluster(cls):
        return Cluster([LOOPBACK], f"limits.max_buffered_bytes = {cls.BUDGET_BYTES}")

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.cluster.start_redis(REDIS_PORT)

    def setUp(self):
        super().setUp()
        self.source = redis.Redis(port=REDIS_PORT)
        self.addCleanup(self.source.close)
        self.source.flushall()
        self.target = self.connect()
        self.value = os.urandom(self.VALUE_BYTES)

    def run_import(self, *flags, status=0):
        urls = f"--from={LOOPBACK}:{REDIS_PORT}", f"--to={self.cluster.url()}"
        return run_import(self.cluster, ("quartet", "--output=json", "replica", "import-redis", *urls, *flags), status)

    def test_string_is_copied_with_its_ttl_and_compared(self):
        self.source.set("string", self.value, ex=7200)
        self.assertEqual(self.run_import(), ({}, 1))
        self.assertEqual(self.target.keys(), [b"string"])
        self.assertTrue(self.target.get("string") == self.value)
        self.assertAlmostEqual(self.target.pexpiretime("string"), self.source.pexpiretime("string"), delta=1000)

        self.source.setbit("string", 8 * self.VALUE_BYTES - 1, 1 - self.value[-1] % 2)
        self.assertEqual(list(self.run_import(status=1)[0]), ["string"])
        self.assertTrue(self.target.get("string") == self.value)
        self.source.persist("string")
        self.assertEqual(self.run_import("--replace"), ({}, 1))
        self.assertTrue(self.target.get("string") == self.source.get("string"))
        self.assertEqual(self.target.ttl("string"), -1)

    def test_elements_are_copied(self):
        self.source.hset("hash", mapping={"large": self.value, "small": 1})
        self.source.rpush("list", "first", self.value, "last")
        self.source.xadd("stream", {"large": self.value}, id="1-1")
        self.assertEqual(self.run_import(), ({}, 3))
        self.assertTrue(self.target.hgetall("hash") == self.source.hgetall("hash"))
        self.assertTrue(self.target.lrange("list", 0, -1) == [b"first", self.value, b"last"])
        self.assertTrue(self.target.xrange("stream") == self.source.xrange("stream"))

    def test_value_above_budget_is_named_and_import_continues(self):
        self.source.mset({"string": self.value * 2, "fine": 1})
        self.source.rpush("list", "first", self.value * 2)
        rejected, copied = self.run_import(status=1)
        self.assertEqual((set(rejected), copied, self.target.keys()), ({"string", "list"}, 1, [b"fine"]))
        for reason in rejected.values():
            self.assertIn(f"exceeds {self.BUDGET_BYTES} bytes", reason)


class LargeStringInCli(ClusterTest):
    @classmethod
    def new_cluster(cls):
        return Cluster([LOOPBACK])

    def test_string_above_default_response_limit_is_read(self):
        value = "x" * (2**26 + 1)
        self.connect().set("large", value)
        quartet = "quartet", f"--endpoint=http://{LOOPBACK}:{self.cluster.nodes[0].port}"
        self.assertTrue(self.cluster.run(*quartet, "kv", "get", "--store=replica", "large").rstrip("\n") == value)
        batch_get = subprocess.run([*quartet, "replica", "get", "large"], capture_output=True, text=True, check=False)
        self.assertIn("quartet kv get --store replica", batch_get.stderr)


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
