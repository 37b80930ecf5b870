"""The same tests against Apache Kafka and against three brokers, so that Kafka confirms each expected result."""

import subprocess
import time
import unittest
from contextlib import closing, suppress
from typing import Any

from confluent_kafka import KafkaException, Producer, TopicPartition
from qa.servers import wait_until

from .cluster import JAVA, SOURCES, Cluster
from .raw_transactions import INVALID_PRODUCER_EPOCH, INVALID_TXN_STATE, OK, PRODUCER_FENCED, RawTransactions
from .sites import WAIT_SECONDS, KafkaSite, Site

# With frequent checks, a record that Kafka keeps is kept by its segment.
PROMPT_KAFKA = """
log.initial.task.delay.ms=0
log.retention.check.interval.ms=500
transaction.abort.timed.out.transaction.cleanup.interval.ms=500
auto.create.topics.enable=false
"""
COMPACTED = {"cleanup.policy": "compact", "delete.retention.ms": "1", "min.cleanable.dirty.ratio": "0.01"}
SHORT_SEGMENTS = {"segment.ms": "100"}
NO_EPOCH = -1
HOUR_MS = 3_600_000


def keyed(*pairs: tuple[str, str | None]) -> list[dict[str, Any]]:
    return [{"key": key, "value": value} for key, value in pairs]


class OnKafka(unittest.TestCase):
    site: Site
    commit_after_timeout = INVALID_TXN_STATE

    @classmethod
    def setUpClass(cls) -> None:
        cls.site = cls.enterClassContext(closing(KafkaSite(settings=PROMPT_KAFKA)))

    def offsets(self, topic: str) -> list[int]:
        return list(self.site.read(topic)[0])

    def wait_for_values(self, topic: str, expected: list[bytes]) -> None:
        def has_values() -> bool:
            return [record.value for record in self.site.read(topic)[0].values()] == expected

        wait_until(f"{topic} has {expected}", has_values)

    def wait_for_deletion(self, topic: str, settings: dict[str, str]) -> None:
        """Writes to a new topic until its first tombstone is gone. Older topics have then had their turn."""
        self.site.create(topic, 1, settings | SHORT_SEGMENTS)
        self.site.produce(topic, keyed(("deleted", None)))

        def is_deleted() -> bool:
            self.site.produce(topic, keyed(("other", "value")))
            return 0 not in self.offsets(topic)

        wait_until(f"{topic} has lost its first record", is_deleted, WAIT_SECONDS)

    def test_each_end_raises_epoch_and_delayed_requests_fail(self) -> None:
        self.site.create("epochs", 1)
        producer = RawTransactions(self.site.bootstrap, "epochs")
        self.assertEqual(producer.end(0, commits=True), (INVALID_TXN_STATE, NO_EPOCH))
        self.assertEqual(producer.produce(0, "first"), OK)
        for _ in range(2):
            self.assertEqual(producer.end(0, commits=True), (OK, 1))
        self.assertEqual(producer.end(0, commits=False), (INVALID_TXN_STATE, NO_EPOCH))
        self.assertEqual(producer.end(1, commits=True), (INVALID_TXN_STATE, NO_EPOCH))
        self.assertEqual(producer.produce(0, "late", sequence=1), INVALID_PRODUCER_EPOCH)

        self.assertEqual(producer.produce(1, "aborted"), OK)
        for commits in (True, False):
            self.assertEqual(producer.end(0, commits=commits), (PRODUCER_FENCED, NO_EPOCH))
        # Epoch 2 has no transaction.
        for epoch in (1, 1, 2, 2):
            self.assertEqual(producer.end(epoch, commits=False), (OK, epoch + 1))
        self.assertEqual(producer.produce(2, "late"), INVALID_PRODUCER_EPOCH)
        self.assertEqual(producer.produce(3, "last"), OK)
        self.assertEqual(producer.end(3, commits=True), (OK, 4))
        self.wait_for_values("epochs", [b"first", b"last"])

        RawTransactions(self.site.bootstrap, "epochs")
        self.assertEqual(producer.end(4, commits=False), (PRODUCER_FENCED, NO_EPOCH))

    def test_timed_out_transaction_can_abort_but_not_commit(self) -> None:
        self.site.create("expired", 1)
        producer = RawTransactions(self.site.bootstrap, "expired", timeout_ms=5000)
        self.assertEqual(producer.produce(0, "aborted"), OK)
        self.site.produce("expired", [{"value": "behind"}])
        self.wait_for_values("expired", [b"behind"])
        self.assertEqual(producer.end(0, commits=True), (self.commit_after_timeout, NO_EPOCH))
        self.assertEqual(producer.end(0, commits=False), (OK, 1))

    def test_older_protocol_rejects_abort_of_transaction_that_has_not_started(self) -> None:
        self.site.create("unstarted", 1)
        producer = RawTransactions(self.site.bootstrap, "unstarted")
        self.assertEqual(producer.abort_in_older_protocol(0), INVALID_TXN_STATE)
        self.assertEqual(producer.produce(0, "committed"), OK)
        self.assertEqual(producer.end(0, commits=True), (OK, 1))
        self.wait_for_values("unstarted", [b"committed"])
        self.assertEqual(producer.abort_in_older_protocol(1), INVALID_TXN_STATE)

    def test_java_producer_continues_after_timeout(self) -> None:
        self.site.create("slow", 1)
        # The creation of the group's coordinator must not count against the timeout.
        self.assertEqual(self.site.committed("slow", "slow"), {})
        command = [*JAVA, str(SOURCES / "java/TimedOutProducer.java"), self.site.bootstrap, "slow"]
        output = subprocess.check_output(command, text=True, timeout=WAIT_SECONDS)
        self.assertEqual(output.strip(), "InvalidProducerEpochException")
        self.wait_for_values("slow", [b"1", b"2"])
        wait_until("the offset is committed", lambda: self.site.committed("slow", "slow") == {0: 2})

    def test_compaction_spares_last_segment(self) -> None:
        records = keyed(("a", "1"), ("b", "2"), ("a", None), ("b", None))
        for topic, settings in {"open": COMPACTED, "idle": COMPACTED | SHORT_SEGMENTS}.items():
            self.site.create(topic, 1, settings)
            self.site.produce(topic, records)
        self.site.create("marked", 1, COMPACTED | {"segment.ms": "2000"})
        producer = Producer(self.site.config() | {"transactional.id": "marked"})
        producer.init_transactions(WAIT_SECONDS)
        producer.begin_transaction()
        producer.produce("marked", key="a", value=None)
        producer.commit_transaction(WAIT_SECONDS)

        self.wait_for_deletion("cleaned", COMPACTED | {"delete.retention.ms": "6000"})
        self.assertEqual(self.offsets("open"), [0, 1, 2, 3])
        self.assertEqual(self.offsets("idle")[-2:], [2, 3])
        self.assertEqual(self.offsets("marked"), [0])

    def test_retention_deletes_only_whole_segments(self) -> None:
        topics = {
            "age-together": {"retention.ms": "1000"},
            "size-together": {"retention.bytes": "100"},
            "age-apart": {"retention.ms": "1000"} | SHORT_SEGMENTS,
            "size-apart": {"retention.bytes": "100"} | SHORT_SEGMENTS,
        }
        for topic, settings in topics.items():
            self.site.create(topic, 1, settings)
            # The first record expires once both are stored, and the second only after the test.
            for ahead_ms in (10_000, HOUR_MS // 2):
                self.site.produce(topic, [{"value": "v" * 200, "timestamp": int(time.time() * 1000) + ahead_ms}])
        wait_until(
            "the closed segments are deleted", lambda: self.offsets("age-apart") == self.offsets("size-apart") == [1]
        )
        self.wait_for_deletion("trimmed", {"retention.ms": "1000"})
        self.assertEqual(self.offsets("age-together"), [0, 1])
        self.assertEqual(self.offsets("size-together"), [0, 1])

    def test_recreated_topic_starts_at_offset_0_without_committed_offsets(self) -> None:
        self.site.create("_schemas", 1, {"cleanup.policy": "compact"})
        self.site.produce("_schemas", keyed(("old", "1")))
        with closing(self.site.consumer({"group.id": "registry"})) as consumer:
            consumer.commit(offsets=[TopicPartition("_schemas", 0, 1)], asynchronous=False)
        self.site.delete(["_schemas"])
        self.site.create("_schemas", 1, {"cleanup.policy": "compact"})

        # A schema registry is ready once it has read the record before the end offset.
        def is_empty_at_0() -> bool:
            with closing(self.site.consumer()) as consumer, suppress(KafkaException):
                return consumer.get_watermark_offsets(TopicPartition("_schemas", 0), WAIT_SECONDS) == (0, 0)
            return False

        wait_until("the new topic ends at offset 0", is_empty_at_0)
        wait_until("the offset is deleted", lambda: not self.site.committed("registry", "_schemas"))
        self.site.produce("_schemas", keyed(("new", "1")))
        self.assertEqual(self.offsets("_schemas"), [0])


class OnQuartet(OnKafka):
    commit_after_timeout = PRODUCER_FENCED

    @classmethod
    def setUpClass(cls) -> None:
        cluster = cls.enterClassContext(closing(Cluster()))
        cluster.start()
        cls.site = Site(cluster.bootstrap, replicas=3, tokens={})
