"""Topic settings and wide topics, with librdkafka, REST and the CLI."""

import json
import time

from confluent_kafka import TopicPartition
from confluent_kafka.admin import AlterConfigOpType, ConfigEntry, ConfigResource, NewPartitions, NewTopic
from qa.servers import Node, request, running, succeed, wait_until

from .cluster import FIRST_PORT
from .fixture import ClusterTest, result

HOUR_MS = 3_600_000
NDJSON = {"content-type": "application/x-ndjson"}


class SettingsTest(ClusterTest):
    def alter(self, topic, settings):
        changes = [ConfigEntry(*setting, incremental_operation=AlterConfigOpType.SET) for setting in settings.items()]
        result(self.admin().incremental_alter_configs([ConfigResource("topic", topic, incremental_configs=changes)]))

    def own_settings(self, topic):
        entries = result(self.admin().describe_configs([ConfigResource("topic", topic)]))
        return {name: entry.value for name, entry in entries.items() if not entry.is_default}

    def stored(self, topic, field="messages"):
        return self.cluster.rest("GET", f"topics/{topic}")[field]

    def rejection(self, topic, record, **settings):
        (report,) = self.produce(topic, [record], **settings)
        return report.error() and report.error().name()


class Settings(SettingsTest):
    def test_kafka_rest_and_cli_show_same_settings(self):
        self.create("shared", 1, {"cleanup.policy": "compact", "retention.ms": "1500", "segment.ms": "60000"})
        self.assertEqual(self.stored("shared", "retention"), {})
        self.cluster.quartet("topic", "create", "shared", "--compression", "zstd", "--unset", "setting.segment.ms")
        self.alter("shared", {"cleanup.policy": "compact,delete"})
        self.cluster.rest("PATCH", "topics/shared", {"retention": {"bytes": 9_000_000}})
        expected = {
            "cleanup.policy": "compact,delete",
            "compression.type": "zstd",
            "retention.bytes": "9000000",
            "retention.ms": "1500",
        }
        self.assertEqual(self.own_settings("shared"), expected)
        self.assertIn("compression.type=zstd", self.cluster.quartet("topic", "show", "shared"))

    def test_retention_applies_only_while_policy_has_delete(self):
        self.create("dormant", 1, {"cleanup.policy": "", "retention.ms": str(HOUR_MS), "segment.ms": "5000"})
        self.create("active", 1, {"retention.ms": str(HOUR_MS), "segment.ms": "5000"})
        old = {"key": "k", "value": "v", "timestamp": int(time.time() * 1000) - 2 * HOUR_MS}
        self.produce("dormant", [old])
        self.produce("active", [old])
        wait_until("retention has deleted the record", lambda: self.stored("active") == 0)
        self.assertEqual(self.stored("dormant"), 1)
        self.alter("dormant", {"cleanup.policy": "delete"})
        wait_until("retention has deleted the record", lambda: self.stored("dormant") == 0)

    def test_rest_topic_switches_to_compaction_and_back(self):
        self.cluster.rest("PUT", "topics/switched", {})
        self.produce("switched", [{"key": str(number % 5), "value": str(number)} for number in range(100)])
        self.alter("switched", {"cleanup.policy": "compact", "max.compaction.lag.ms": "100"})
        wait_until("the topic is compacted", lambda: self.stored("switched") == 5)
        self.assertEqual(self.rejection("switched", {"value": "no key"}), "INVALID_RECORD")
        self.alter("switched", {"cleanup.policy": "delete"})
        self.produce("switched", [{"value": "no key"}, {"key": "4", "value": "again"}])
        values = [message.value().decode() for message in self.consume(self.consumer("switched", "switched"), 7)]
        self.assertEqual(values, ["95", "96", "97", "98", "99", "no key", "again"])

    def test_compacted_rest_topic_switches_to_deletion(self):
        self.cluster.rest("PUT", "topics/keyed", {"compact_by_key": True})
        self.cluster.rest("POST", "topics/keyed/messages", b"first", {"x-key": "k"})
        self.alter("keyed", {"cleanup.policy": "delete"})
        self.cluster.rest("POST", "topics/keyed/messages", b"no key")
        self.cluster.rest("POST", "topics/keyed/messages", b"second", {"x-key": "k"})
        values = [message.value() for message in self.consume(self.consumer("keyed", "keyed"), 3)]
        self.assertEqual(values, [b"first", b"no key", b"second"])

    def test_limits_of_topic_reject_records(self):
        limits = {
            "max.message.bytes": "2000",
            "max.decompressed.message.bytes": "5000",
            "message.timestamp.before.max.ms": str(HOUR_MS),
        }
        self.create("limited", 1, limits)
        now = int(time.time() * 1000)
        for record, codec, expected in [
            ({"value": "x" * 3000}, "none", "MSG_SIZE_TOO_LARGE"),
            ({"value": "x" * 3000}, "zstd", None),
            ({"value": "x" * 6000}, "zstd", "INVALID_RECORD"),
            ({"value": "x", "timestamp": now - 2 * HOUR_MS}, "none", "INVALID_TIMESTAMP"),
            ({"value": "x", "timestamp": now + 2 * HOUR_MS}, "none", "INVALID_TIMESTAMP"),
        ]:
            self.assertEqual(self.rejection("limited", record, compression_type=codec), expected)
        self.alter("limited", {"message.timestamp.type": "LogAppendTime"})
        self.assertIsNone(self.rejection("limited", {"value": "x", "timestamp": 1}))
        appended = self.consume(self.consumer("limited", "limited"), 2)[1]
        self.assertGreater(appended.timestamp()[1], now - HOUR_MS)

    def test_reported_default_limits_are_enforced_limits(self):
        self.create("kafka-rules", 1)
        self.cluster.rest("PUT", "topics/broker-rules", {})
        # The producer sends these records in one batch of 1.8 MB.
        records = [{"value": "x" * 600_000}] * 3
        one_batch = {"batch_size": 2_000_000, "message_max_bytes": 2_000_000, "linger_ms": 10_000}
        future = {"value": "x", "timestamp": int(time.time() * 1000) + 2 * HOUR_MS}
        for topic, max_bytes, max_ahead_ms, timestamp_error in [
            ("kafka-rules", 1_048_588, HOUR_MS, "INVALID_TIMESTAMP"),
            ("broker-rules", 12 << 20, 2**63 - 1, None),
        ]:
            entries = result(self.admin().describe_configs([ConfigResource("topic", topic)]))
            self.assertEqual(int(entries["max.message.bytes"].value), max_bytes)
            self.assertEqual(int(entries["message.timestamp.after.max.ms"].value), max_ahead_ms)
            self.assertEqual(self.own_settings(topic), {})
            self.assertEqual(self.rejection(topic, future), timestamp_error)
        self.assertEqual([report.error() for report in self.produce("broker-rules", records, **one_batch)], [None] * 3)
        for topic in ["kafka-rules", "broker-rules"]:
            self.assertEqual(self.rejection(topic, {"value": "x" * 1_100_000}, **one_batch), "MSG_SIZE_TOO_LARGE")

    def test_compression_applies_to_rest_publishes_and_kafka_batches(self):
        self.cluster.rest("PUT", "topics/packed", {"settings": {"compression.type": "zstd"}})
        line = json.dumps({"data": "x" * 1000}) + "\n"
        self.cluster.rest("POST", "topics/packed/messages", (line * 100).encode(), NDJSON)
        self.produce("packed", [{"value": "x" * 1000}] * 100, linger_ms=100)
        self.assertEqual(self.stored("packed"), 200)
        self.assertLess(self.stored("packed", "bytes"), 20_000)


class MinInSyncReplicas(SettingsTest):
    def test_write_with_acks_all_needs_that_many_replicas(self):
        result(self.admin().create_topics([NewTopic("strict", 1, 2, config={"min.insync.replicas": "3"})]))
        self.assertEqual(self.stored("strict", "replicas"), 3)
        self.assertIsNone(self.rejection("strict", {"value": "x"}))
        self.cluster.kill(self.cluster.nodes[0])
        wait_until(
            "the write is rejected",
            lambda: self.rejection("strict", {"value": "x"}, retries=0) == "NOT_ENOUGH_REPLICAS",
        )
        self.assertIsNone(self.rejection("strict", {"value": "x"}, acks=1))


class WideTopic(SettingsTest):
    PARTITIONS = 1024

    def resume(self, node, last_id):
        """Reads two events after `last_id`, and returns their messages and the last event id."""
        prefix = "/broker" if node.service == "gateway" else ""
        messages = []

        def has_messages():
            nonlocal last_id
            path = f"{prefix}/v1/topics/long/messages?limit={2 - len(messages)}"
            response = request(node.port, "GET", path, None, {"accept": "text/event-stream", "last-event-id": last_id})
            # A stalled broker rejects or ends a stream, and its client reconnects.
            self.assertIn(response.status, (200, 503))
            for line in response.body.decode().splitlines():
                if line.startswith("id: "):
                    last_id = line.removeprefix("id: ")
                elif line.startswith("data: "):
                    messages.append(json.loads(line.removeprefix("data: ")))
            return len(messages) == 2

        wait_until("the stream has sent two messages", has_messages)
        return messages, last_id

    def test_stream_resumes_from_longest_event_id_at_broker_and_gateway(self):
        # The partitions of a topic that is re-created over REST start at offsets with 16 digits.
        self.cluster.rest("PUT", "topics/long", {})
        self.cluster.rest("DELETE", "topics/long")
        self.cluster.rest("PUT", "topics/long", {"partitions": self.PARTITIONS, "replicas": 1})
        self.addCleanup(self.cluster.rest, "DELETE", "topics/long")
        ends = []

        def has_all_partitions():
            ends[:] = self.stored("long", "partition_stats")
            return len(ends) == self.PARTITIONS

        wait_until("every partition has a leader", has_all_partitions)
        last_id = ",".join(f"{end['partition']}:{end['next']}" for end in ends)
        self.assertGreater(len(last_id), 21_000)

        broker = self.cluster.nodes[0]
        upstream = f'upstreams.broker.endpoints = ["http://127.0.0.1:{broker.port}"]'
        gateway = Node("gateway", "gateway", FIRST_PORT + 50, upstream)
        with running([gateway], self.cluster.directory):
            wait_until("the gateway forwards", lambda: request(gateway.port, "GET", "/broker/readyz").status == 200)
            for value, node in zip("abc", (broker, gateway, broker), strict=True):
                for _ in range(2):
                    self.cluster.rest("POST", "topics/long/messages", b"new", {"x-key": value})
                messages, last_id = self.resume(node, last_id)
                self.assertEqual([message["key"] for message in messages], [value] * 2)

    def test_records_of_every_partition_reach_kafka_and_rest_consumers(self):
        admin = self.admin()
        result(admin.create_topics([NewTopic("wide", 70)]))
        result(admin.create_partitions([NewPartitions("wide", self.PARTITIONS)]))
        self.cluster.rest("PUT", "topics/wide/subscriptions/s", {"ack_deadline_seconds": 600})
        partitions = list(range(self.PARTITIONS))
        reports = self.produce("wide", [{"value": "x", "partition": number} for number in partitions])
        self.assertEqual([report.error() for report in reports if report.error()], [])

        consumer = self.consumer("wide")
        consumer.assign([TopicPartition("wide", number, 0) for number in partitions])
        self.assertEqual(sorted(message.partition() for message in self.consume(consumer, len(partitions))), partitions)

        read, cursor = [], "earliest"
        while len(read) < len(partitions):
            page = self.cluster.rest("GET", f"topics/wide/messages?limit=400&from={cursor}")
            read += [message["partition"] for message in page["messages"]]
            cursor = page["next"]
        self.assertEqual(sorted(read), partitions)

        pulled = []
        while len(pulled) < len(partitions):
            reply = self.cluster.rest("POST", "topics/wide/subscriptions/s/pull", {"max": 400, "wait_seconds": 30})
            self.assertNotEqual(reply["messages"], [])
            pulled += [message["partition"] for message in reply["messages"]]
        self.assertEqual(sorted(pulled), partitions)

        result(admin.delete_topics(["wide"]))
        port = self.cluster.nodes[0].port
        wait_until("the topic is gone", lambda: succeed(port, "GET", "/v1/topics").json()["topics"] == [])
