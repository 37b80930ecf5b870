"""Restores the data of Redis and Kafka clients, and restores large parts into three nodes that fail meanwhile."""

import http.server
import signal
import subprocess
import threading
from collections.abc import Callable
from typing import Any

import confluent_kafka as kafka
import redis
from clients.backup_checks.partial import PartialScenario
from clients.backup_checks.sharded_cluster import ShardedCluster
from confluent_kafka.admin import AdminClient, ConfigResource, NewTopic
from qa import launcher, servers

MESSAGES = 100_000
KEYS = 10_000


class FaultTest(PartialScenario):
    def restore_through_faults(self, arguments: list[str], total: int, stored: Callable[[], int]) -> None:
        """Interrupts the first run. The leader stalls during the second, and the next one is killed."""
        process = self.spawn(*arguments)
        self.pause_when(process, lambda: stored() > 0)
        process.send_signal(signal.SIGINT)
        process.send_signal(signal.SIGCONT)
        self.finish(process, "continue it with --until")

        process = self.spawn(*arguments, *(["--if-exists=append"] if self.cluster.service == "broker" else []))
        self.pause_when(process, lambda: stored() > total // 4)
        stalled = self.leader()
        stalled.send_signal(signal.SIGSTOP)
        nodes = self.cluster.nodes
        self.cluster.nodes = [node for node in nodes if node is not stalled]
        self.pause_when(process, lambda: stored() > total // 2)
        stalled.send_signal(signal.SIGCONT)
        self.assertLess(stored(), total)
        self.leader().kill()
        process.send_signal(signal.SIGCONT)
        self.cluster.nodes = nodes
        report = self.finish(process)
        self.assertEqual(report["restored"] + report["unchanged"], total)
        self.assertGreater(report["unchanged"], 0)

    def leader(self) -> launcher.Process:
        """Waits for a running leader of the target."""
        if self.cluster.service != "broker" or self.is_absent("/v1/queues/jobs"):
            return self.cluster.leader()
        leaders: list[launcher.Process] = []

        def has_leader() -> bool:
            name = self.get("/v1/queues/jobs")["placement"].get("leader")
            leaders.extend(node for node in self.cluster.nodes if node.name == name)
            return bool(leaders)

        servers.wait_until("the queue has a leader", has_leader)
        return leaders[0]

    def count_at(self, path: str, count: Callable[[Any], int]) -> Callable[[], int]:
        def stored() -> int:
            response = self.cluster.attempt("GET", path)
            return count(response.json()) if response else 0

        return stored

    def test_topic_survives_interruption_stall_and_kill(self) -> None:
        self.start_archived("broker", 3)
        self.cluster.insist("PUT", "/v1/topics/orders", {"partitions": 3})
        self.send_lines("/v1/topics/orders/messages", [{"key": str(n), "data": n} for n in range(MESSAGES)])
        archived = self.messages("orders")
        self.mark()
        stored = self.count_at("/v1/topics/load", lambda topic: topic["messages"])
        self.restore_through_faults(["--topic=orders", "--as=load"], MESSAGES, stored)
        self.assertTrue(self.messages("load") == archived)

    def test_queue_survives_interruption_stall_and_kill(self) -> None:
        self.start_archived("broker", 3)
        self.cluster.insist("PUT", "/v1/queues/jobs", {"dedup_window_seconds": 3600})
        self.send_lines("/v1/queues/jobs/messages", [{"data": n} for n in range(MESSAGES)])
        self.mark()
        self.cluster.insist("POST", "/v1/queues/jobs/purge")
        stored = self.count_at("/v1/queues/jobs", lambda queue: queue["stats"]["messages"])
        self.restore_through_faults(["--queue=jobs"], MESSAGES, stored)
        messages = self.pages("/v1/queues/jobs/peek?limit=1000", "messages")
        self.assertTrue([message["data"] for message in messages] == list(range(MESSAGES)))

    def check_prefix(self) -> None:
        archived = self.keys("app/")
        self.assertEqual(len(archived), KEYS)
        self.mark()
        self.cluster.insist("DELETE", "/v1/kv/app/?prefix=true")

        def stored() -> int:
            """Estimates the progress, as the keys are written in order."""
            steps = (KEYS, KEYS // 2 + 1, KEYS // 4 + 1, 100)
            return next((step for step in steps if self.cluster.attempt("GET", f"/v1/kv/app/{step - 1:06}")), 0)

        self.restore_through_faults(["--prefix=app/"], KEYS, stored)
        self.assertTrue(self.keys("app/") == archived)

    def test_coordinator_prefix_survives_interruption_stall_and_kill(self) -> None:
        self.start_archived("coordinator", 3)
        for start in range(0, KEYS, 100):
            puts = [{"put": {"key": f"app/{n:06}", "value": str(n)}} for n in range(start, start + 100)]
            self.cluster.insist("POST", "/v1/txn", {"then": puts})
        self.check_prefix()

    def test_replica_prefix_survives_interruption_stall_and_kill(self) -> None:
        self.start_archived("replica", 3)
        for start in range(0, KEYS, 1000):
            puts = [{"op": "put", "key": f"app/{n:06}", "value": str(n)} for n in range(start, start + 1000)]
            self.cluster.insist("POST", "/v1/batch", {"operations": puts})
        self.check_prefix()

    def test_interruption_of_replay_leaves_nothing(self) -> None:
        self.start_archived("broker")
        self.cluster.insist("PUT", "/v1/topics/orders", {})
        self.send_lines("/v1/topics/orders/messages", [{"data": n} for n in range(MESSAGES)])
        self.mark()
        process = self.spawn("--topic=orders", "--as=copy")
        self.pause_when(process, lambda: any(self.scratch.iterdir()))
        process.send_signal(signal.SIGINT)
        process.send_signal(signal.SIGCONT)
        self.finish(process, "interrupted")
        self.assertTrue(self.is_absent("/v1/topics/copy"))


class ShardTest(PartialScenario):
    def test_prefix_of_two_groups_is_restored(self) -> None:
        cluster = ShardedCluster("replica", self.directory / "live")
        self.start_with_archiver(cluster)
        cluster.start_rebalance()
        cluster.await_balance()
        for number in range(600):
            self.cluster.write("app", f"n{number}")
        archived = self.keys("app/")
        self.mark()
        self.cluster.insist("DELETE", "/v1/kv/app/n1?prefix=true")
        self.cluster.insist("PUT", "/v1/kv/app/n2", b"wrong")
        self.cluster.write("app", "extra")
        report = self.restore_into("--prefix=app/", "--if-exists=replace", "--delete-extra")
        self.assert_counts(report, archived=600, restored=112, deleted=1)
        self.assertEqual(self.keys("app/"), archived)


def contents(client: Any, key: bytes) -> Any:
    readers = {
        b"string": lambda: client.get(key),
        b"hash": lambda: client.hgetall(key),
        b"list": lambda: client.lrange(key, 0, -1),
        b"set": lambda: client.smembers(key),
        b"zset": lambda: client.zrange(key, 0, -1, withscores=True),
        b"stream": lambda: (client.xrange(key), client.xinfo_groups(key), client.xpending(key, "workers")),
    }
    return readers[client.type(key)](), client.pexpiretime(key)


def database(client: Any, prefix: bytes = b"") -> dict[bytes, Any]:
    return {key.removeprefix(prefix): contents(client, key) for key in client.scan_iter(prefix + b"*")}


class RedisTest(PartialScenario):
    def connect(self, number: int) -> Any:
        port = self.cluster.leader().port("redis.listen")
        return self.enterContext(redis.Redis("127.0.0.1", port, number, password=self.cluster.token))

    def fill(self, client: Any, name: str, size: int) -> None:
        members = [b"\xff%d" % number for number in range(size)]
        for start in range(0, size, 250):
            batch = members[start : start + 250]
            client.hset(f"app:{name}-hash", mapping=dict.fromkeys(batch, "v"))
            client.rpush(f"app:{name}-list", *batch)
            client.sadd(f"app:{name}-set", *batch)
            client.zadd(f"app:{name}-zset", {member: int(member[1:]) / 2 for member in batch})
        client.ltrim(f"app:{name}-list", size // 2, -1)
        client.expire(f"app:{name}-zset", 3600)
        pipeline = client.pipeline(transaction=False)
        for member in members[:2_000]:
            pipeline.xadd(f"app:{name}-stream", {"m": member})
        pipeline.execute()
        client.xgroup_create(f"app:{name}-stream", "workers", "0")
        client.xreadgroup("workers", "first", {f"app:{name}-stream": ">"}, count=2)

    def test_flushed_database_is_restored_with_every_type(self) -> None:
        self.start_archived("replica", 3, listeners=["redis.listen"])
        first, third = self.connect(0), self.connect(3)
        self.fill(third, "small", 4)
        self.fill(third, "large", 4_000)
        third.pfadd("app:visitors", "a", "b")
        first.set("other", "old")
        archived = database(third, b"app:")
        self.mark()
        third.flushdb()
        first.set("other", "new")

        self.assert_counts(self.restore_into("--prefix=", "--database=3"), restored=11)
        self.assertTrue(database(third, b"app:") == archived)
        self.assertEqual(first.get("other"), b"new")
        self.assert_counts(self.restore_into("--prefix=", "--database=3"), restored=0, unchanged=11)
        self.restore_into("--prefix=app:", "--as=copy:", "--database=3")
        third.hset("app:large-hash", b"\xff7", "w")
        report = self.restore_into("--prefix=app:", "--database=3", "--if-exists=replace")
        self.assertEqual(report["conflicting_keys"], ["%FFdb3/app:large-hash"])
        self.assertTrue(database(third, b"app:") == archived)
        self.restore_into("--prefix=", "--database=0", "--if-exists=replace", "--delete-extra")
        self.assertEqual(first.get("other"), b"old")

        # The copies share no elements, accept writes, and are in later backups.
        third.delete(*third.keys("app:*"))
        self.assertTrue(database(third, b"copy:") == archived)
        self.assertEqual(third.rpush("copy:large-list", "x"), 2_001)
        self.assertEqual(len(third.xreadgroup("workers", "second", {"copy:large-stream": ">"})[0][1]), 1_998)
        snapshot = self.directory / "snapshot"
        snapshot.write_bytes(self.cluster.insist("GET", "/v1/snapshot").body)
        restore = ["quartet-replica", "restore", "--from", snapshot, "--data-dir", self.directory / "restored"]
        subprocess.run(restore, check=True, env=self.archive.environment)
        self.mark()
        self.assert_counts(self.restore_into("--prefix=copy:", "--database=3", "--dry-run"), unchanged=11)

    def test_large_values_and_renamed_collections_are_restored(self) -> None:
        self.start_archived("replica", 3, listeners=["redis.listen"])
        client = self.connect(0)
        client.set("app:string", b"0123456789" * 1_700_000, ex=3600)
        client.hset("app:hash", mapping={"large": b"x" * 9_000_000, "small": "y"})
        client.rpush("draft", *range(2_000))
        client.rename("draft", "app:list")
        archived = database(client)
        self.mark()
        client.flushdb()
        self.assert_counts(self.restore_into("--prefix=app:"), restored=3)
        self.assertTrue(database(client) == archived)
        self.assert_counts(self.restore_into("--prefix=app:"), unchanged=3)


class KafkaTest(PartialScenario):
    def settings(self) -> dict[str, Any]:
        return {
            "bootstrap.servers": ",".join(node.addresses["kafka.listen"] for node in self.cluster.nodes),
            "security.protocol": "SASL_PLAINTEXT",
            "sasl.mechanism": "PLAIN",
            "sasl.username": "admin",
            "sasl.password": self.cluster.token,
        }

    def consume(self, group: str, count: int) -> list[Any]:
        """Reads partition 1 from the group's offset, and commits."""
        options = {"group.id": group, "auto.offset.reset": "earliest", "enable.auto.commit": False}
        consumer = kafka.Consumer(self.settings() | options)
        consumer.assign([kafka.TopicPartition("events", 1)])
        records = consumer.consume(count, timeout=60)
        consumer.commit(records[-1], asynchronous=False)
        consumer.close()
        return [(record.key(), record.value(), record.headers(), record.timestamp()[1]) for record in records]

    def test_records_and_offsets_are_restored_without_uncommitted_ones(self) -> None:
        self.start_archived("broker", 3, listeners=["kafka.listen"])
        self.cluster.insist("PUT", "/v1/topics/events", {"partitions": 2, "settings": {"compression.type": "zstd"}})
        records = [
            (b"\xff" * 500, b"\x00", [("b", b"\xff"), ("a", b"1"), ("b", None)], 1_700_000_000_000),
            (b"tombstone", None, [("z", b"1"), ("a", b"2")], 1_600_000_000_000),
            (None, b"", None, 1_700_000_000_001),
            (b"after-open", b"v", None, 1_700_000_000_002),
        ]

        def produce(producer: Any, key: Any, value: Any, headers: Any = None, timestamp: int = 0) -> None:
            producer.produce("events", value, key, partition=1, headers=headers, timestamp=timestamp)
            self.assertEqual(producer.flush(60), 0)

        producer = kafka.Producer(self.settings() | {"transactional.id": "writer", "transaction.timeout.ms": 600_000})
        producer.init_transactions(60)
        producer.begin_transaction()
        produce(producer, b"aborted", b"x")
        producer.abort_transaction(60)
        producer.begin_transaction()
        for record in records[:3]:
            produce(producer, *record)
        producer.commit_transaction(60)
        self.consume("readers", 2)
        producer.begin_transaction()
        produce(producer, b"open", b"x")
        produce(kafka.Producer(self.settings()), *records[3])
        self.mark()
        producer.commit_transaction(60)
        self.cluster.insist("DELETE", "/v1/topics/events")

        report = self.restore_into("--topic=events")
        self.assertEqual((report["restored"], report["consumer_groups"]), (4, ["readers"]))
        self.assertEqual(self.consume("new", 4), records)
        self.assertEqual(self.consume("readers", 2), records[2:])
        self.assertEqual(self.get("/v1/topics/events")["settings"], {"compression.type": "zstd"})

    def test_configs_and_offset_metadata_are_restored_beside_open_transaction(self) -> None:
        self.start_archived("broker", listeners=["kafka.listen"])
        admin = AdminClient(self.settings())
        topic = NewTopic("events", 2, config={"retention.ms": "3600500", "segment.ms": "60000"})
        admin.create_topics([topic])["events"].result(60)
        self.cluster.insist("PUT", "/v1/topics/other", {})

        def configs() -> dict[str, Any]:
            (described,) = admin.describe_configs([ConfigResource("topic", "events")]).values()
            return {name: entry.value for name, entry in described.result(60).items()}

        archived = configs()
        consumer = kafka.Consumer(self.settings() | {"group.id": "readers"})
        self.addCleanup(consumer.close)
        consumer.commit(offsets=[kafka.TopicPartition("events", 1, 0, "checkpoint")], asynchronous=False)
        producer = kafka.Producer(self.settings() | {"transactional.id": "writer", "transaction.timeout.ms": 600_000})
        producer.init_transactions(60)
        producer.begin_transaction()
        for name in ("events", "other"):
            producer.produce(name, b"open")
        self.assertEqual(producer.flush(60), 0)
        self.mark()
        producer.abort_transaction(60)
        self.cluster.insist("DELETE", "/v1/topics/events")

        report = self.restore_into("--topic=events")
        self.assertEqual((report["restored"], report["warnings"]), (0, []))
        self.assertEqual(configs(), archived)
        (offset,) = consumer.committed([kafka.TopicPartition("events", 1)], 60)
        self.assertEqual(offset.metadata, "checkpoint")


class SideEffectTest(PartialScenario):
    def test_replay_expires_and_pushes_nothing(self) -> None:
        self.start_archived("broker", settings={"broker": {"webhooks": {"allow_private": True}}})
        received: list[bytes] = []
        accepted = {b"first"}

        class Webhook(http.server.BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                received.append(self.rfile.read(int(self.headers["content-length"])))
                self.send_response(204 if received[-1] in accepted else 500)
                self.end_headers()

            def log_message(self, *_arguments: Any) -> None:
                pass

        server = self.enterContext(http.server.HTTPServer(("127.0.0.1", 0), Webhook))
        threading.Thread(target=server.serve_forever).start()
        self.addCleanup(server.shutdown)
        hook = "/v1/topics/brief/subscriptions/hook"
        self.cluster.insist("PUT", "/v1/topics/brief", {"retention": {"seconds": 20}})
        self.cluster.insist("PUT", hook, {"push": {"url": f"http://127.0.0.1:{server.server_port}/"}})
        self.cluster.insist("PUT", "/v1/queues/jobs", {"message_ttl_seconds": 20})
        self.cluster.insist("POST", "/v1/topics/brief/messages", b"first")
        servers.wait_until("the webhook has accepted a message", lambda: self.get(hook)["stats"]["acked"] == 1)
        self.cluster.insist("POST", "/v1/topics/brief/messages", b"second")
        self.cluster.insist("POST", "/v1/queues/jobs/messages", b"job")
        self.mark()
        self.cluster.insist("DELETE", "/v1/topics/brief")
        servers.wait_until("the message has expired", lambda: self.get("/v1/queues/jobs")["stats"]["expired"] == 1, 180)
        received.clear()

        self.assert_counts(self.restore_into("--queue=jobs"), restored=1)
        self.assertEqual(self.get("/v1/queues/jobs")["stats"]["ready"], 1)
        report = self.restore_accepting("its webhook would receive", "--topic=brief", "--as=copy")
        self.assertEqual((report["restored"], report["subscriptions"], received), (2, [], []))
        accepted.add(b"second")
        self.assertEqual(self.restore_accepting("webhook-id", "--topic=brief")["subscriptions"], ["hook"])
        servers.wait_until("the webhook has accepted a message", lambda: self.get(hook)["stats"]["acked"] == 1)
        self.assertEqual(received, [b"second"])
