"""Compacted topics with librdkafka and kafka-python."""

import random
import shutil
import time

import kafka
from confluent_kafka import KafkaError, Producer, TopicPartition
from confluent_kafka.admin import AlterConfigOpType, ConfigEntry, ConfigResource
from qa.servers import TIMEOUT_SECONDS, succeed, wait_until

from .cluster import Cluster
from .fixture import ClusterTest, result

PROMPT = {"cleanup.policy": "compact", "segment.ms": "100"}
HOUR_MS = 3_600_000


def records(*pairs, **fields):
    return [{"key": key, "value": value} | fields for key, value in pairs]


class CompactionTest(ClusterTest):
    def alter(self, topic, config):
        entries = [
            ConfigEntry(name, value, incremental_operation=AlterConfigOpType.SET) for name, value in config.items()
        ]
        result(self.admin().incremental_alter_configs([ConfigResource("topic", topic, incremental_configs=entries)]))

    def reader(self, **settings):
        """Returns a function that reads a topic from offset 0 to its end, as triples of offset, key and value."""
        consumer = self.consumer(
            "reader",
            auto_offset_reset="error",
            enable_auto_commit=False,
            enable_partition_eof=True,
            check_crcs=True,
            fetch_wait_max_ms=50,
            **settings,
        )

        def read(topic):
            consumer.assign([TopicPartition(topic, 0, 0)])
            found = []
            while True:
                message = consumer.poll(TIMEOUT_SECONDS)
                self.assertIsNotNone(message, "the consumer has not reached the end")
                if message.error():
                    self.assertEqual(message.error().code(), KafkaError._PARTITION_EOF)
                    consumer.unassign()
                    return found
                found.append((message.offset(), message.key(), message.value()))

        return read

    def wait_for(self, topic, expected, **settings):
        read = self.reader(**settings)
        wait_until(f"{topic} has only {expected}", lambda: read(topic) == expected)

    def rest_offsets(self, topic):
        page = self.cluster.rest("GET", f"topics/{topic}/messages?from=earliest")
        return [message["offset"] for message in page["messages"]]


class Cleaner(CompactionTest):
    def test_batches_of_every_codec_keep_latest_values_for_all_readers(self):
        self.create("codecs", 1, PROMPT)
        self.cluster.rest("PUT", "topics/codecs/subscriptions/audit", {"start": "earliest"})
        expected = []
        for number, codec in enumerate(["none", "gzip", "snappy", "lz4", "zstd"]):
            key = codec.encode()
            long = key * 200
            batch = records((key, b"old" + long), (key + b"-empty", b""), (key, long), (b"shared", long))
            self.produce("codecs", batch, compression_type=codec, linger_ms=100, enable_idempotence=True)
            expected += [(4 * number + 1, key + b"-empty", b""), (4 * number + 2, key, long)]
        self.cluster.rest("POST", "topics/codecs/messages", None, {"x-key": "shared"})
        expected.append((20, b"shared", None))
        self.wait_for("codecs", expected)

        offsets = [offset for offset, _, _ in expected]
        self.assertEqual(self.rest_offsets("codecs"), offsets)
        stats = self.cluster.rest("GET", "topics/codecs/subscriptions/audit")["stats"]
        self.assertEqual((stats["lag"], stats["compacted"]), (11, 10))
        pulled = self.cluster.rest("POST", "topics/codecs/subscriptions/audit/pull", {"max": 20})
        self.assertEqual([message["offset"] for message in pulled["messages"]], offsets)

    def test_old_tombstone_stays_for_its_retention_and_consumer_then_passes_gap(self):
        self.create("deletes", 1, PROMPT)
        for record in records((b"gone", b"1"), (b"kept", b""), (b"gone", None), timestamp=1):
            self.produce("deletes", [record])
        self.wait_for("deletes", [(1, b"kept", b""), (2, b"gone", None)])
        self.alter("deletes", {"delete.retention.ms": "0"})
        self.produce("deletes", records((b"later", b"1")))
        self.wait_for("deletes", [(1, b"kept", b""), (3, b"later", b"1")])

        consumer = kafka.KafkaConsumer(bootstrap_servers=self.cluster.bootstrap)
        self.addCleanup(consumer.close)
        partition = kafka.TopicPartition("deletes", 0)
        consumer.assign([partition])
        consumer.seek(partition, 0)
        offsets = []

        def is_at_end():
            offsets.extend(record.offset for record in consumer.poll(100).get(partition, []))
            return consumer.position(partition) == 4

        wait_until("kafka-python is at the end offset", is_at_end)
        self.assertEqual((offsets, consumer.beginning_offsets([partition])), ([1, 3], {partition: 0}))

    def test_minimum_lag_protects_records_with_recent_timestamps(self):
        self.create("versions", 1, PROMPT | {"min.compaction.lag.ms": str(HOUR_MS)})
        now_ms = int(time.time() * 1000)
        self.produce("versions", records((b"k", b"1"), (b"k", b"2"), timestamp=now_ms - 2 * HOUR_MS))
        self.produce("versions", records((b"k", b"3"), (b"k", b"4"), timestamp=now_ms))
        self.wait_for("versions", [(1, b"k", b"2"), (2, b"k", b"3"), (3, b"k", b"4")])
        self.alter("versions", {"min.compaction.lag.ms": "0"})
        self.wait_for("versions", [(3, b"k", b"4")])

    def test_change_to_compact_removes_records_without_key(self):
        self.create("changed", 1)
        self.produce("changed", records((None, b"0"), (b"k", b"1"), (b"k", b"2")))
        self.alter("changed", {"cleanup.policy": "compact", "max.compaction.lag.ms": "200"})
        self.wait_for("changed", [(2, b"k", b"2")])
        self.alter("changed", {"cleanup.policy": "delete"})
        wait_until(
            "a record without a key is accepted", lambda: not self.produce("changed", records((None, b"3")))[0].error()
        )
        self.assertEqual(self.reader()("changed"), [(2, b"k", b"2"), (3, None, b"3")])

    def test_rest_topic_accepts_batches_and_settings_after_its_messages(self):
        self.cluster.rest("PUT", "topics/prices", {"compact_by_key": True})
        for key in ["apple", "pear", "plum"]:
            self.cluster.rest("POST", "topics/prices/messages", 1, {"x-key": key})
        self.produce("prices", records((b"apple", b"2")), compression_type="zstd")
        self.cluster.rest("POST", "topics/prices/messages", 3, {"x-key": "plum"})
        self.assertEqual(self.rest_offsets("prices"), [0, 1, 2, 3, 4])
        self.alter("prices", {"segment.ms": "100", "compression.type": "lz4"})
        self.cluster.rest("POST", "topics/prices/messages", 4, {"x-key": "plum"})
        self.wait_for("prices", [(1, b"pear", b"1"), (3, b"apple", b"2"), (5, b"plum", b"4")])

    def test_open_and_aborted_records_supersede_nothing(self):
        self.create("ledger", 1, PROMPT | {"delete.retention.ms": "0"})
        producer = Producer(self.config(transactional_id="ledger"))
        producer.init_transactions(TIMEOUT_SECONDS)

        def write(*pairs):
            producer.begin_transaction()
            for record in records(*pairs):
                producer.produce("ledger", **record)
            self.assertEqual(producer.flush(TIMEOUT_SECONDS), 0)

        write((b"a", b"old"), (b"a", b"committed"))
        producer.commit_transaction(TIMEOUT_SECONDS)
        write((b"a", b"aborted"))
        committed = [(1, b"a", b"committed")]
        self.wait_for("ledger", [*committed, (3, b"a", b"aborted")], isolation_level="read_uncommitted")
        producer.abort_transaction(TIMEOUT_SECONDS)
        write((b"b", b"later"))
        producer.commit_transaction(TIMEOUT_SECONDS)
        for level in ["read_uncommitted", "read_committed"]:
            self.wait_for("ledger", [*committed, (5, b"b", b"later")], isolation_level=level)


class OneBroker(CompactionTest):
    @classmethod
    def new_cluster(cls):
        return Cluster(size=1)

    def test_storage_limit_starts_pass_whatever_the_dirty_ratio(self):
        self.create("limited.state", 1, PROMPT | {"min.cleanable.dirty.ratio": "1"})
        large, small = self.produce("limited.state", records((b"k", b"x" * 200_000), (b"k", b"small")))
        self.assertEqual(self.rest_offsets("limited.state"), [large.offset(), small.offset()])
        self.cluster.quartet("storage-limit", "set", "limited.", "100kB")
        wait_until("the large value is removed", lambda: self.rest_offsets("limited.state") == [small.offset()])
        self.assertIsNone(self.produce("limited.state", records((b"other", b"accepted")))[0].error())

    def test_topic_under_storage_limit_does_not_wait_for_segments(self):
        self.cluster.quartet("storage-limit", "set", "bounded.", "10MB")
        self.create("bounded.log", 1, {"retention.bytes": "100"})
        for _ in range(3):
            self.produce("bounded.log", records((b"k", b"x" * 200)))
        self.assertEqual(self.rest_offsets("bounded.log"), [2])

    def test_restored_partition_is_cleaned_across_its_gap(self):
        self.create("restored", 1, PROMPT)
        self.produce("restored", records((b"a", b"1"), (b"b", b"1"), (b"a", b"2")), compression_type="gzip")
        cleaned = [(1, b"b", b"1"), (2, b"a", b"2")]
        self.wait_for("restored", cleaned)
        (node,) = self.cluster.nodes
        backup = self.cluster.directory / "backup"
        backup.write_bytes(succeed(node.port, "GET", "/v1/snapshot").body)
        self.cluster.kill()
        shutil.rmtree(self.cluster.directory / node.name)
        self.cluster.run("quartet-broker", "restore", "--from", backup, "--data-dir", node.name, "--suspend=none")
        node.settings = node.settings.partition("\n")[2]
        self.cluster.start()

        self.wait_for("restored", cleaned)
        (report,) = self.produce("restored", records((b"b", b"2")))
        self.wait_for("restored", [(2, b"a", b"2"), (report.offset(), b"b", b"2")])
        metrics = succeed(node.port, "GET", "/metrics").body.decode()
        self.assertRegex(metrics, r"messaging_quartet_cleaner_removed_messages_total [1-9]")


class Failover(CompactionTest):
    def test_reader_has_latest_values_while_leaders_are_killed(self):
        self.create("state", 1, PROMPT | {"delete.retention.ms": "60000", "min.cleanable.dirty.ratio": "0.01"})
        choices = random.Random(1)
        latest = {}
        admin = self.admin()
        for round_number in range(6):
            values = [b"%d-%d" % (round_number, number) for number in range(5_000)]
            pairs = [(b"%d" % choices.randrange(4_000), choices.choice([value] * 9 + [None])) for value in values]
            reports = self.produce("state", records(*pairs), compression_type="lz4", enable_idempotence=True)
            self.assertEqual([report.error() for report in reports if report.error()], [])
            latest.update(pairs)
            state = {key: value for _, key, value in self.reader()("state")}
            self.assertEqual(without_tombstones(state), without_tombstones(latest))
            if round_number % 2 == 0:
                metadata = admin.list_topics("state", TIMEOUT_SECONDS)
                leader = metadata.brokers[metadata.topics["state"].partitions[0].leader]
                node = self.cluster.nodes[self.cluster.addresses.index(f"{leader.host}:{leader.port}")]
                self.cluster.kill(node)
                self.cluster.start(node)
        self.alter("state", {"delete.retention.ms": "0"})
        # The tombstones of the last segment stay until a later write.
        self.produce("state", records((b"last", b"1")))
        latest[b"last"] = b"1"
        expected = sorted(without_tombstones(latest).items())
        read = self.reader()
        wait_until("only the latest values remain", lambda: len(read("state")) == len(expected))
        self.assertEqual(sorted((key, value) for _, key, value in read("state")), expected)
        self.assertEqual(self.cluster.rest("GET", "topics/state")["messages"], len(expected))


def without_tombstones(state):
    return {key: value for key, value in state.items() if value is not None}
