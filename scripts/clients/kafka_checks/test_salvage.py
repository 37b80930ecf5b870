"""A salvage of a broker that has stored the compressed batches and the transactions of librdkafka."""

from confluent_kafka import OFFSET_BEGINNING, Producer, TopicPartition
from qa.servers import TIMEOUT_SECONDS, wait_until

from .cluster import Cluster
from .fixture import ClusterTest

TOPIC = "orders"


class Salvage(ClusterTest):
    @classmethod
    def setUpClass(cls):
        """Each test has its own broker."""

    def setUp(self):
        self.cluster = Cluster(size=1, listeners=1)
        self.addCleanup(self.cluster.close)
        self.cluster.start()
        self.data = self.cluster.directory / self.cluster.nodes[0].name

    def transactional(self, name):
        producer = Producer(self.config(transactional_id=name, transaction_timeout_ms=600_000))
        producer.init_transactions(TIMEOUT_SECONDS)
        return producer

    def write(self, producer, *values, key=None):
        producer.begin_transaction()
        for value in values:
            producer.produce(TOPIC, key=key or value, value=value, headers={"content-type": "text/plain"})
        self.assertEqual(producer.flush(TIMEOUT_SECONDS), 0)

    def corrupt(self, text):
        """Changes one byte in each copy of `text` in the log."""
        segments = [path for path in (self.data / "wal").iterdir() if text in path.read_bytes()]
        self.assertTrue(segments)
        for path in segments:
            path.write_bytes(path.read_bytes().replace(text, b"?" + text[1:]))

    def salvage(self):
        """Restarts the broker from the salvage of its directory, and returns the report."""
        self.data.rename(self.cluster.directory / "damaged")
        arguments = ["--data-dir", "damaged", "--to", self.data.name, "--allow-incomplete"]
        report = self.cluster.run("quartet-broker", "salvage", *arguments)
        self.cluster.start()
        return report

    def assert_all_readers_see(self, expected):
        self.produce(TOPIC, [{"key": "end", "value": "end", "headers": {"content-type": "text/plain"}}])
        expected = [*expected, "end"]
        wait_until(f"the topic has {expected}", lambda: self.read() == expected)
        consumer = self.consumer("readers", isolation_level="read_committed", check_crcs=True)
        consumer.assign([TopicPartition(TOPIC, 0, OFFSET_BEGINNING)])
        self.assertEqual([message.value().decode() for message in self.consume(consumer, len(expected))], expected)
        consumer.close()

    def read(self):
        return [message["data"] for message in self.cluster.rest("GET", f"topics/{TOPIC}/messages")["messages"]]

    def test_corrupt_batch_leaves_gap_between_compressed_ones(self):
        self.create(TOPIC, 1)
        for value, codec in (("a" * 500, "zstd"), ("damaged value", "none"), ("b" * 500, "lz4")):
            records = [{"value": value, "headers": {"content-type": "text/plain"}}]
            self.produce(TOPIC, records, compression_type=codec)
        self.cluster.kill()
        self.corrupt(b"damaged value")
        self.assertIn(f"topic `{TOPIC}`: offset 1\n", self.salvage())
        self.assert_all_readers_see(["a" * 500, "b" * 500])

    def test_transactions_after_corrupt_batch_keep_their_outcomes(self):
        self.create(TOPIC, 1)
        producer = self.transactional("payments")
        self.write(producer, "damaged value")
        producer.commit_transaction(TIMEOUT_SECONDS)
        self.write(producer, "aborted")
        producer.abort_transaction(TIMEOUT_SECONDS)
        self.write(producer, "committed")
        producer.commit_transaction(TIMEOUT_SECONDS)
        self.write(producer, "open")
        self.cluster.kill()
        self.corrupt(b"damaged value")
        self.assertNotIn("outcome", self.salvage())
        self.assert_all_readers_see(["committed"])

    def test_aborted_record_stays_hidden_in_rewrite_that_replaces_corrupt_batch(self):
        self.create(TOPIC, 1, {"cleanup.policy": "compact"})
        aborting = self.transactional("aborting")
        committing = self.transactional("committing")
        self.write(committing, "superseded", "latest", key="same")
        self.write(aborting, "aborted")
        committing.commit_transaction(TIMEOUT_SECONDS)
        wait_until("the commit is visible", lambda: self.read() == ["superseded", "latest"])
        # The rewrite copies the open transaction, which shares a span with the superseded record.
        self.cluster.rest("PATCH", f"topics/{TOPIC}", {"settings": {"max.compaction.lag.ms": "100"}})
        wait_until("the cleaner has rewritten the span", lambda: self.read() == ["latest"])
        aborting.abort_transaction(TIMEOUT_SECONDS)
        self.cluster.kill()
        self.corrupt(b"superseded")
        self.assertIn("their records stay hidden", self.salvage())
        self.assert_all_readers_see(["latest"])
