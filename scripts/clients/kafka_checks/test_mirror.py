"""The procedures of docs/protocols/kafka.md#move-from-kafka, with MirrorMaker 2 and a real Kafka."""

import json
import time
import unittest
from contextlib import closing

from confluent_kafka import Producer, TopicPartition
from confluent_kafka.admin import AlterConfigOpType, ConfigEntry, ConfigResource, NewPartitions
from qa.servers import wait_until

from .java_process import MirrorMaker
from .sites import WAIT_SECONDS, KafkaSite, QuartetSite, SteadyProducer, results, without_offsets

CODECS = ("gzip", "snappy", "lz4", "zstd")
WIDE_TOPICS = {"wide": 70, "wider": 300}
DAY_MS = 86_400_000
HISTORY_START = int(time.time() * 1000) - 1000 * DAY_MS
HISTORY_SETTINGS = {"retention.ms": "-1", "retention.bytes": "5000000", "max.message.bytes": "2000000"}
COMPACTED_SETTINGS = {"cleanup.policy": "compact", "segment.ms": "100", "min.cleanable.dirty.ratio": "0.01"}
COMPACTED_KEYS = 50
ORDER_PARTITIONS = 3
GROUP = "billing"

# The mirrored topics whose records must be equal. Each cluster compacts the topic `latest` at its own times.
UNCOMPACTED_TOPICS = [*CODECS, *WIDE_TOPICS, "history", "payments", "orders"]
TOPICS = [*UNCOMPACTED_TOPICS, "latest"]
COMPARED_SETTINGS = [
    *HISTORY_SETTINGS,
    *COMPACTED_SETTINGS,
    "compression.type",
    "delete.retention.ms",
    "min.compaction.lag.ms",
    "max.compaction.lag.ms",
]


def document(number):
    return json.dumps({"number": number, "status": "shipped", "address": f"{number % 97} Main Street"})


def order(number):
    return {"value": str(number), "partition": number % ORDER_PARTITIONS}


def fill(site):
    """Creates all topics, and writes the records of those that no live producer uses."""
    for codec in CODECS:
        site.create(codec, 2, {"compression.type": codec})
        site.produce(codec, ({"key": str(number), "value": document(number)} for number in range(5000)), codec)
    for topic, partitions in WIDE_TOPICS.items():
        site.create(topic, partitions)
        numbers = range(3 * partitions)
        site.produce(topic, ({"value": document(number), "partition": number % partitions} for number in numbers))

    site.create("history", 1, HISTORY_SETTINGS)
    days = [{"value": str(day), "timestamp": HISTORY_START + day * DAY_MS} for day in range(100)]
    unusual = [{"key": b"\xff\0", "value": None, "headers": [("twice", b"\xfe"), ("twice", None)]}, {"value": b""}]
    site.produce("history", days + unusual)

    site.create("latest", 1, COMPACTED_SETTINGS)
    for version in range(10):
        site.produce("latest", ({"key": str(key), "value": str(version)} for key in range(COMPACTED_KEYS)), "lz4")
    site.produce("latest", [{"key": "0", "value": None}])

    site.create("payments", 1)
    write_transactions(site, "payments")
    site.create("orders", ORDER_PARTITIONS)


def write_transactions(site, topic):
    producer = Producer(site.config() | {"transactional.id": topic})
    producer.init_transactions(WAIT_SECONDS)
    for outcome in ("committed", "aborted", "committed"):
        producer.begin_transaction()
        producer.produce(topic, outcome)
        producer.flush(WAIT_SECONDS)
        end = producer.commit_transaction if outcome == "committed" else producer.abort_transaction
        end(WAIT_SECONDS)


def latest_values(site):
    records = site.read("latest").get(0, {}).values()
    values = {record.key: record.value for record in records}
    return {key: value for key, value in values.items() if value is not None}


def offset_of_day(site, day):
    with closing(site.consumer()) as consumer:
        lookup = TopicPartition("history", 0, HISTORY_START + day * DAY_MS)
        (found,) = consumer.offsets_for_times([lookup], WAIT_SECONDS)
    return found.offset


class MirrorTest(unittest.TestCase):
    def open(self, site):
        self.addCleanup(site.close)
        return site

    def start_orders(self, site, first_number=0):
        producer = SteadyProducer(site, "orders", order, first_number)
        self.addCleanup(producer.stop)
        return producer

    def consume_orders(self, site, is_done, reset="error"):
        """Runs a member of the group until `is_done(numbers)`, commits, and returns the numbers that it received."""
        numbers = []
        with closing(site.consumer({"group.id": GROUP, "auto.offset.reset": reset})) as consumer:
            consumer.subscribe(["orders"])

            def has_received_enough():
                for message in consumer.consume(1000, 0.1):
                    self.assertIsNone(message.error())
                    numbers.append(int(message.value()))
                return len({number % ORDER_PARTITIONS for number in numbers}) == ORDER_PARTITIONS and is_done(numbers)

            wait_until("the group has received its records", has_received_enough, WAIT_SECONDS)
            consumer.commit(asynchronous=False)
        return numbers

    def await_copy(self, mirror, source, target, topic):
        expected = without_offsets(source.read(topic))
        count = sum(map(len, expected.values()))
        self.assertGreater(count, 0, topic)
        mirror.wait_until(f"{topic} is copied", lambda: sum(map(len, target.read(topic).values())) >= count)
        self.assertTrue(without_offsets(target.read(topic)) == expected, f"the copy of {topic} differs")

    def await_translated_offsets(self, mirror, target):
        mirror.wait_until(
            "the group has an offset in each partition",
            lambda: len(target.committed(GROUP, "orders")) == ORDER_PARTITIONS,
        )

    def await_no_lag(self, mirror, target):
        ends = {index: max(records) + 1 for index, records in target.read("orders").items()}
        mirror.wait_until("the group has no lag in the target", lambda: target.committed(GROUP, "orders") == ends)

    def await_all_topics(self, mirror, source, target):
        for topic in UNCOMPACTED_TOPICS:
            self.await_copy(mirror, source, target, topic)
        expected = latest_values(source)
        self.assertEqual(len(expected), COMPACTED_KEYS - 1)
        mirror.wait_until("the compacted topic is copied", lambda: latest_values(target) == expected)

        for topic in TOPICS:
            original = source.settings(topic)
            copied = target.settings(topic)
            for name in COMPARED_SETTINGS:
                self.assertEqual(copied[name], original[name], f"{name} of {topic}")
        payments = target.read("payments")[0].values()
        self.assertEqual([record.value for record in payments], [b"committed", b"committed"])
        self.assertEqual(target.read("history")[0][offset_of_day(target, 50)].value, b"50")

    def restart_one_broker(self, site):
        node = site.cluster.nodes[0]
        site.cluster.kill(node)
        site.cluster.start(node)


class Migration(MirrorTest):
    def test_topics_and_live_group_move_from_kafka_and_back(self):
        kafka = self.open(KafkaSite())
        quartet = self.open(QuartetSite())
        fill(kafka)
        sent = self.move_live_group(kafka, quartet)
        self.assert_compacts(quartet)
        kafka.delete(TOPICS)
        self.move_drained_group(quartet, kafka, sent)

    def move_live_group(self, source, target):
        """Moves the group while the producer runs. Returns the number of orders."""
        producer = self.start_orders(source)
        received = self.consume_orders(source, lambda numbers: len(numbers) >= 100, reset="earliest")
        with MirrorMaker(source, target) as mirror:
            self.await_copy(mirror, source, target, "wider")
            self.restart_one_broker(target)
            self.change_topics(mirror, source, target)
            received += self.consume_orders(source, lambda numbers: max(numbers) >= producer.next_number - 100)
            self.await_translated_offsets(mirror, target)
            after_switch = self.consume_orders(target, lambda numbers: max(numbers) > max(received))
            self.assertGreater(min(after_switch), 0, "the group has started from the beginning")
            received += after_switch
            sent = producer.stop()
            self.await_all_topics(mirror, source, target)

        target.produce("orders", map(order, range(sent, sent + 30)))
        sent += 30
        self.consume_orders(target, lambda numbers: {*received, *numbers} == set(range(sent)))
        return sent

    def change_topics(self, mirror, source, target):
        """Changes a setting and a partition count while the mirror runs."""
        lag = ConfigEntry("max.compaction.lag.ms", "3600000", incremental_operation=AlterConfigOpType.SET)
        results(source.admin.incremental_alter_configs([ConfigResource("topic", "latest", incremental_configs=[lag])]))
        results(source.admin.create_partitions([NewPartitions("latest", 2)]))
        mirror.wait_until("the copy has the new partition", lambda: target.partition_counts().get("latest") == 2)
        mirror.wait_until("the copy has the new setting", lambda: target.settings("latest")[lag.name] == lag.value)

    def assert_compacts(self, site):
        def has_only_new_versions():
            # As in Kafka, the cleaner may leave the newest records until others follow them.
            site.produce("latest", [{"key": "1", "value": "newest", "partition": 0}])
            return [record.key for record in site.read("latest")[0].values()].count(b"2") == 1

        site.produce("latest", [{"key": "2", "value": "newest", "partition": 0}])
        wait_until("the copy is compacted", has_only_new_versions, WAIT_SECONDS)

    def move_drained_group(self, source, target, sent):
        """A group that has consumed everything receives no record twice."""
        with MirrorMaker(source, target) as mirror:
            self.await_all_topics(mirror, source, target)
            self.await_no_lag(mirror, target)
        new_numbers = range(sent, sent + 30)
        target.produce("orders", map(order, new_numbers))
        received = self.consume_orders(target, lambda numbers: set(numbers) >= set(new_numbers))
        self.assertEqual(sorted(received), list(new_numbers))


class SecondSite(MirrorTest):
    def test_exactly_once_mirror_survives_crashes_and_group_fails_over(self):
        primary = self.open(QuartetSite())
        standby = self.open(QuartetSite(first_port=29200))
        primary.create("orders", ORDER_PARTITIONS)
        producer = self.start_orders(primary)
        received = self.consume_orders(primary, lambda numbers: len(numbers) >= 100, reset="earliest")

        with MirrorMaker(primary, standby, "exactly-once.properties") as mirror:
            self.await_progress(mirror, producer, standby)
            mirror.kill()
            mirror.start()
            self.await_progress(mirror, producer, standby)
            for site in (primary, standby):
                self.restart_one_broker(site)
                self.await_progress(mirror, producer, standby)
            received += self.consume_orders(primary, lambda numbers: max(numbers) >= producer.next_number - 100)
            self.await_progress(mirror, producer, standby)
            sent = producer.stop()
            self.await_copy(mirror, primary, standby, "orders")
            self.await_translated_offsets(mirror, standby)
            primary.close()

        self.consume_orders(standby, lambda numbers: {*received, *numbers} == set(range(sent)))

    def await_progress(self, mirror, producer, target):
        awaited = producer.next_number + 100
        mirror.wait_until("new orders are copied", lambda: sum(map(len, target.read("orders").values())) > awaited)
