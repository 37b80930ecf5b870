"""A rolling upgrade from the release whose programs are in `OTHER_VERSION_BIN`."""

import os
import re
import subprocess
import time
import unittest
import uuid
from contextlib import closing
from dataclasses import replace
from unittest import mock

from confluent_kafka import KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AlterConfigOpType, ConfigEntry, ConfigResource, NewPartitions, OffsetSpec
from qa.servers import request, wait_until

from . import fixture
from .cluster import Cluster
from .raw_producer import OUT_OF_ORDER, RawProducer
from .sites import WAIT_SECONDS, QuartetSite, SteadyProducer, results

PARTITIONS = 3
KEYS = 20


def old_release_has_kafka():
    program = os.path.join(os.environ["OTHER_VERSION_BIN"], "quartet-broker")
    return not subprocess.check_output([program, "--version"], text=True).split()[1].startswith("0.1.")


def old_programs():
    """The old release's directory has only the services, so `quartet` is the current one."""
    return mock.patch.dict(os.environ, PATH=os.pathsep.join([os.environ["OTHER_VERSION_BIN"], os.environ["PATH"]]))


def start_old(cluster, *nodes):
    if not old_release_has_kafka():
        nodes = [replace(node, settings=re.sub("kafka.*", "", node.settings)) for node in nodes]
    with old_programs():
        cluster.start(*nodes)


class Upgrade(fixture.ClusterTest):
    @classmethod
    def setUpClass(cls):
        cls.cluster = Cluster()
        cls.addClassCleanup(cls.cluster.close)
        cls.sent = []

    def start_old(self, *nodes):
        start_old(self.cluster, *nodes)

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

    def assert_kafka_waits_for_last_broker(self):
        for name, settings in (("Upper", {}), ("hashed", {"key_hash": "murmur2"})):
            self.assertEqual(request(self.cluster.nodes[0].port, "PUT", f"/v1/topics/{name}", settings).status, 409)
        (report,) = self.produce("t", [{"value": b"early"}], message_timeout_ms=3000)
        self.assertIsNotNone(report.error())

    def assert_new_leader_orders_batches(self):
        """After the rollback, old brokers replay these entries and must assign the same offsets."""
        new = self.cluster.nodes[0]
        transfer = {"topic": "t", "to": new.name}
        wait_until(
            "a new broker leads", lambda: request(new.port, "POST", "/v1/cluster/transfer", transfer).status == 200
        )
        producer = RawProducer(self.cluster.addresses[:1], "t")
        offset = len(self.sent)
        results = [producer.send(sequence) for sequence in (1, 0, 1)]
        self.assertEqual(results, [(OUT_OF_ORDER, -1), (0, offset), (0, offset + 1)])
        self.sent += [b"0", b"1"]

    def test_records_survive_rollback_and_upgrade(self):
        nodes = self.cluster.nodes
        self.start_old(*nodes)
        self.cluster.rest("PUT", "topics/t", {})
        self.publish()

        self.roll(nodes[:2], self.cluster.start)
        if old_release_has_kafka():
            self.assert_new_leader_orders_batches()
        else:
            self.assert_kafka_waits_for_last_broker()
        self.roll(nodes[:2], self.start_old)

        self.roll(nodes, self.cluster.start)
        (report,) = self.produce("t", [{"value": b"new"}], enable_idempotence=True)
        self.assertIsNone(report.error())
        consumed = self.consume(self.consumer("group", "t"), len(self.sent) + 1)
        self.assertEqual([message.value() for message in consumed], [*self.sent, b"new"])


@unittest.skipUnless(old_release_has_kafka(), "the old release has no consumer groups")
class UpgradeWithGroups(fixture.ClusterTest):
    """The groups are spread over the brokers, so both releases coordinate some, and read those of the other."""

    GROUPS = tuple(f"group-{number}" for number in range(8))

    @classmethod
    def setUpClass(cls):
        cls.cluster = Cluster()
        cls.addClassCleanup(cls.cluster.close)
        cls.count = 0

    def roll(self, nodes, start):
        for node in nodes:
            self.cluster.kill(node)
            start(node)

    def assert_groups_continue(self, **settings):
        value = str(self.count).encode()
        self.produce("t", [{"value": value}], enable_idempotence=True)
        self.count += 1
        consumers = [self.consumer(group, "t", **settings) for group in self.GROUPS]
        for consumer in consumers:
            self.assertEqual(self.consume(consumer, 1)[0].value(), value)
            consumer.commit(asynchronous=False)
            consumer.close()
        for node in self.cluster.nodes:
            groups = request(node.port, "GET", "/v1/consumer-groups").json()["groups"]
            self.assertEqual([group["offsets"][0]["committed"] for group in groups], [self.count] * len(self.GROUPS))
        listed = self.admin().list_consumer_groups().result(60)
        self.assertCountEqual([group.group_id for group in listed.valid], self.GROUPS)

    def test_groups_survive_rollback_and_change_protocol_after_upgrade(self):
        nodes = self.cluster.nodes
        start_old(self.cluster, *nodes)
        self.create("t", 1)
        self.assert_groups_continue()

        self.roll(nodes[:2], self.cluster.start)
        self.assert_groups_continue()
        rejected = self.consumer("early", "t", group_protocol="consumer")
        self.assertIn("not supported", rejected.poll(60).error().str())
        self.roll(nodes[:2], lambda node: start_old(self.cluster, node))
        self.assert_groups_continue()

        self.roll(nodes, self.cluster.start)
        self.assert_groups_continue()
        self.assert_groups_continue(group_protocol="consumer")


@unittest.skipUnless(old_release_has_kafka(), "the old release has no Kafka listener")
class UpgradeWithTimestamps(fixture.ClusterTest):
    """The records of the old release have no time index, and those of a compacted topic no spans."""

    @classmethod
    def setUpClass(cls):
        cls.cluster = Cluster(size=1, listeners=1)
        cls.addClassCleanup(cls.cluster.close)
        cls.start_ms = int(time.time() * 1000) - 3_600_000

    def write(self, topic, delays_ms):
        records = [{"key": str(delay), "value": "v", "timestamp": self.start_ms + delay} for delay in delays_ms]
        reports = self.produce(topic, records, compression_type="zstd")
        self.assertEqual([report.error() for report in reports], [None] * len(records))

    def assert_lookups(self, topic, delays_ms):
        admin = self.admin()

        def offset(spec):
            return fixture.result(admin.list_offsets({TopicPartition(topic, 0): spec})).offset

        for wanted in (0, *delays_ms, *(delay + 1 for delay in delays_ms)):
            expected = next((index for index, delay in enumerate(delays_ms) if delay >= wanted), -1)
            self.assertEqual(offset(OffsetSpec.for_timestamp(self.start_ms + wanted)), expected, (topic, wanted))
        self.assertEqual(offset(OffsetSpec.max_timestamp()), delays_ms.index(max(delays_ms)), topic)

    def test_lookup_by_time_finds_records_of_old_and_new_release(self):
        old = [300, 100, 700, 200, 500]
        new = [400, 900, 600]
        policies = ("delete", "compact")
        start_old(self.cluster, *self.cluster.nodes)
        for policy in policies:
            self.create(policy, 1, {"cleanup.policy": policy})
            self.write(policy, old[:3])
            self.write(policy, old[3:])
        self.cluster.kill()
        self.cluster.start()
        for policy in policies:
            self.assert_lookups(policy, old)
            self.write(policy, new)
            self.assert_lookups(policy, old + new)


def numbered_record(number):
    return {"key": str(number % KEYS), "value": str(number), "partition": number % KEYS % PARTITIONS}


@unittest.skipUnless(old_release_has_kafka(), "the old release has no Kafka listener")
class UpgradeUnderKafkaTraffic(unittest.TestCase):
    """Producers write to a plain and a compacted topic, and a group reads the plain one, throughout the upgrade."""

    def setUp(self):
        with old_programs():
            self.site = QuartetSite()
        self.addCleanup(self.site.close)
        self.cluster = self.site.cluster
        self.site.create("plain", PARTITIONS, {"retention.ms": "86400000"})
        self.site.create("compacted", PARTITIONS, {"cleanup.policy": "compact"})
        self.producers = {topic: SteadyProducer(self.site, topic, numbered_record) for topic in ("plain", "compacted")}
        for producer in self.producers.values():
            self.addCleanup(producer.stop)
        self.consumer = self.site.consumer({"group.id": "readers", "auto.offset.reset": "earliest"})
        self.addCleanup(self.consumer.close)
        self.consumer.subscribe(["plain"])
        self.received = set()

    def receive(self, count):
        def has_received():
            for message in self.consumer.consume(1000, 0.1):
                self.assertIsNone(message.error())
                self.received.add(int(message.value()))
            return self.received >= set(range(count))

        wait_until(f"the group has received {count} records", has_received, WAIT_SECONDS)

    def await_progress(self):
        self.receive(self.producers["plain"].next_number + 50)

    def roll(self, nodes, start):
        for node in nodes:
            self.cluster.kill(node)
            self.await_progress()
            start(node)
            self.await_progress()

    def test_old_topics_and_groups_get_new_features_after_upgrade(self):
        nodes = self.cluster.nodes
        self.await_progress()
        self.roll(nodes[:2], self.cluster.start)
        self.assert_new_formats_are_rejected()
        self.roll(nodes[:2], lambda node: start_old(self.cluster, node))
        self.roll(nodes, self.cluster.start)

        wait_until("the brokers accept new settings", self.change_settings)
        results(self.site.admin.create_partitions([NewPartitions("compacted", PARTITIONS + 1)]))
        self.await_progress()
        sent = {topic: producer.stop() for topic, producer in self.producers.items()}
        self.receive(sent["plain"])
        self.consumer.commit(asynchronous=False)
        self.consumer.close()
        self.write_transactions(sent)
        self.assert_group_continues_with_consumer_protocol(sent["plain"])

        # Each replica must have applied the same entries, whichever version wrote them.
        for node in nodes:
            self.cluster.kill(node)
            self.assert_stored(sent["plain"] + KEYS, sent["compacted"] + KEYS)
            self.cluster.start(node)

    def assert_new_formats_are_rejected(self):
        with self.assertRaises(KafkaException):
            self.site.create("wide", 70)
        with self.assertRaises(KafkaException):
            Producer(self.site.config() | {"transactional.id": "early"}).init_transactions(5)

    def change_settings(self):
        settings = {"compression.type": "zstd", "max.compaction.lag.ms": "1000"}
        entries = [ConfigEntry(*pair, incremental_operation=AlterConfigOpType.SET) for pair in settings.items()]
        resources = [ConfigResource("topic", topic, incremental_configs=entries) for topic in self.producers]
        try:
            results(self.site.admin.incremental_alter_configs(resources))
        except KafkaException:
            return False
        return all(self.site.settings(topic).items() >= settings.items() for topic in self.producers)

    def write_transactions(self, sent):
        """Commits one more record for each key of both topics, and then aborts another one."""
        producer = Producer(self.site.config() | {"transactional.id": "late"})
        producer.init_transactions(WAIT_SECONDS)
        for index, end in enumerate((producer.commit_transaction, producer.abort_transaction)):
            producer.begin_transaction()
            for topic, count in sent.items():
                for number in range(KEYS):
                    producer.produce(topic, **numbered_record(count + index * KEYS + number))
            producer.flush(WAIT_SECONDS)
            end(WAIT_SECONDS)

    def assert_group_continues_with_consumer_protocol(self, first_number):
        settings = {"group.id": "readers", "group.protocol": "consumer", "auto.offset.reset": "error"}
        numbers = []
        with closing(self.site.consumer(settings)) as consumer:
            consumer.subscribe(["plain"])

            def has_received():
                numbers.extend(int(message.value()) for message in consumer.consume(1000, 0.1))
                return len(numbers) >= KEYS

            wait_until("the group has received the transaction", has_received, WAIT_SECONDS)
        self.assertEqual(sorted(numbers), list(range(first_number, first_number + KEYS)))

    def assert_stored(self, plain_count, compacted_count):
        for partition, records in self.site.read("plain").items():
            expected = [number for number in range(plain_count) if numbered_record(number)["partition"] == partition]
            self.assertEqual([int(record.value) for record in records.values()], expected)
        latest = {}
        for records in self.site.read("compacted").values():
            latest |= {record.key: int(record.value) for record in records.values()}
        self.assertEqual(sorted(latest.values()), list(range(compacted_count - KEYS, compacted_count)))


class UpgradeWithIdempotencyKeys(unittest.TestCase):
    def setUp(self):
        self.cluster = Cluster(listeners=0)
        self.addCleanup(self.cluster.close)
        start_old(self.cluster, *self.nodes)
        for path in ("queues/q", "queues/target", "topics/t", "topics/t/subscriptions/s"):
            self.cluster.rest("PUT", path, {})

    @property
    def nodes(self):
        return self.cluster.nodes

    def post(self, node, path, body, key):
        """Retries while the cluster elects leaders, and returns the response."""
        responses = []

        def has_outcome():
            responses.append(request(node.port, "POST", f"/v1/{path}", body, {"idempotency-key": key}))
            return responses[-1].status not in (503, 504)

        wait_until(f"POST {path} has an outcome", has_outcome)
        self.assertLess(responses[-1].status, 300, responses[-1].body)
        return responses[-1].json()

    def assert_deduplicated(self, first_node, retry_node):
        for path, body in (
            ("queues/q/redrive", {"to": "target"}),
            ("queues/q/purge", {}),
            ("topics/t/subscriptions/s/seek", {"to": "latest"}),
        ):
            key = uuid.uuid4().hex
            self.post(first_node, "queues/q/purge", {}, uuid.uuid4().hex)
            first = self.post(first_node, path, body, key)
            for destination in ("queues/q", "topics/t"):
                self.post(first_node, f"{destination}/messages", "later", key)
            self.assertEqual(self.post(retry_node, path, body, key), first, path)

    def upgrade(self, node):
        self.cluster.kill(node)
        self.cluster.start(node)

    def test_keys_work_during_and_after_upgrade(self):
        first, second, third = self.nodes
        for node in (first, second):
            self.upgrade(node)
            self.assert_deduplicated(node, node)
        self.upgrade(third)

        def is_upgraded():
            key = uuid.uuid4().hex
            self.post(first, "queues/q/messages", "old", key)
            return self.post(first, "queues/q/purge", {}, key) == self.post(second, "queues/q/purge", {}, key)

        wait_until("another broker recognizes a retry", is_upgraded)
        self.assert_deduplicated(first, third)
