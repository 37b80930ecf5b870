"""Large partitions and groups, on brokers with tokens and the default memory budget."""

import collections
import json
import re
import signal
import time
from pathlib import Path

from confluent_kafka import KafkaError, Producer, TopicPartition
from qa.servers import wait_until

from .test_groups import GroupTest

WAIT_SECONDS = 600
MEMORY_BUDGET_MIB = 256


class ScaleTest(GroupTest):
    def rest(self, method, path, body=None, headers=None):
        authorization = {"authorization": f"Bearer {self.tokens['admin']}"}
        return self.cluster.rest(method, path, body, authorization | (headers or {}))

    def leader(self, topic):
        metadata = self.admin().list_topics(topic, WAIT_SECONDS)
        broker = metadata.brokers[metadata.topics[topic].partitions[0].leader]
        return self.cluster.nodes[self.cluster.addresses.index(f"{broker.host}:{broker.port}")]

    def read_to_end(self, topic):
        """Yields the key and the value of each record, as numbers."""
        settings = {"enable_auto_commit": False, "enable_partition_eof": True, "fetch_queue_backoff_ms": 10}
        consumer = self.consumer("reader", **settings)
        consumer.assign([TopicPartition(topic, 0, 0)])
        deadline = time.monotonic() + WAIT_SECONDS
        while time.monotonic() < deadline:
            for message in consumer.consume(10_000, 0.1):
                if message.error():
                    self.assertEqual(message.error().code(), KafkaError._PARTITION_EOF)
                    return
                yield int(message.key()), int(message.value())
        self.fail("the consumer has not reached the end")

    def assert_latest_values(self, topic, key_count, latest_version):
        counts = bytearray(key_count)
        for key, version in self.read_to_end(topic):
            if version != latest_version(key):
                self.fail(f"key {key} has version {version}")
            counts[key] += 1
        self.assertEqual(counts.count(1), key_count)


class TenMillionKeys(ScaleTest):
    KEYS = 10_000_000
    TOPIC = "state"

    def test_partition_keeps_latest_values_within_memory_budget(self):
        settings = {"cleanup.policy": "compact", "segment.ms": "1000", "max.compaction.lag.ms": "5000"}
        self.create(self.TOPIC, 1, settings)
        self.write(range(self.KEYS), 0)

        stalled = self.cluster.processes[self.leader(self.TOPIC).name]
        stalled.send_signal(signal.SIGSTOP)
        try:
            self.write(range(0, self.KEYS, 6), 1)
        finally:
            stalled.send_signal(signal.SIGCONT)
        self.write(range(3, self.KEYS, 6), 1)

        def is_compacted():
            return self.rest("GET", f"topics/{self.TOPIC}")["messages"] == self.KEYS

        wait_until("only the latest values remain", is_compacted, WAIT_SECONDS)
        self.assert_within_budget()
        self.cluster.kill()
        self.cluster.start()
        self.assert_latest_values(self.TOPIC, self.KEYS, lambda key: 1 if key % 3 == 0 else 0)
        self.assert_within_budget()

    def write(self, keys, version):
        errors = []
        settings = {"enable_idempotence": True, "compression_type": "lz4", "delivery_report_only_error": True}
        producer = Producer(self.config(**settings) | {"on_delivery": lambda error, _: errors.append(error)})
        value = b"%032d" % version
        for key in keys:
            while not try_produce(producer, self.TOPIC, b"%016d" % key, value):
                producer.poll(0.01)
        self.assertEqual((producer.flush(WAIT_SECONDS), errors), (0, []))

    def assert_within_budget(self):
        for name, process in self.cluster.processes.items():
            status = Path(f"/proc/{process.pid}/status").read_text()
            peak_mib = int(re.findall(r"VmHWM:\s*(\d+)", status)[0]) // 1024
            print(f"{name} has used at most {peak_mib} MiB")
            self.assertLess(peak_mib, MEMORY_BUDGET_MIB, name)


def try_produce(producer, topic, key, value):
    """Returns false if the producer's queue is full."""
    try:
        producer.produce(topic, value, key)
    except BufferError:
        return False
    return True


class RestKeys(ScaleTest):
    # A partition that only REST uses has a keyed index up to a million keys, and a cleaner from then on.
    KEYS = 1_100_000
    BATCH_MESSAGES = 10_000

    def test_partition_outgrows_keyed_index(self):
        self.rest("PUT", "topics/prices", {"compact_by_key": True})
        self.publish(range(self.KEYS), 0)
        self.publish(range(0, self.KEYS, 10), 1)
        self.rest("PATCH", "topics/prices", {"settings": {"segment.ms": "1000", "max.compaction.lag.ms": "1000"}})
        wait_until(
            "only the latest values remain",
            lambda: self.rest("GET", "topics/prices")["messages"] == self.KEYS,
            WAIT_SECONDS,
        )
        self.assert_latest_values("prices", self.KEYS, lambda key: 1 if key % 10 == 0 else 0)

    def publish(self, keys, version):
        for start in range(0, len(keys), self.BATCH_MESSAGES):
            batch = keys[start : start + self.BATCH_MESSAGES]
            lines = "".join(json.dumps({"key": str(key), "data": version}) + "\n" for key in batch)
            self.rest("POST", "topics/prices/messages", lines.encode(), {"content-type": "application/x-ndjson"})


class LargeGroup(ScaleTest):
    PARTITIONS = 1024

    def test_100_members_share_1024_partitions(self):
        self.create("app.wide", self.PARTITIONS)
        owners = {}
        overlaps = []
        received = []

        def on_assign(consumer, partitions):
            overlaps.extend(partition for partition in partitions if partition.partition in owners)
            owners.update({partition.partition: consumer for partition in partitions})

        def on_revoke(_, partitions):
            for partition in partitions:
                del owners[partition.partition]

        def has_shares(consumers, expected):
            for consumer in consumers:
                received.extend(message.value() for message in consumer.consume(100, 0) if not message.error())
            shares = collections.Counter(map(id, owners.values()))
            return len(owners) == self.PARTITIONS and set(shares.values()) == expected

        settings = {"token": "app", "group_protocol": "consumer", "fetch_wait_max_ms": 5000}
        consumers = [self.consumer("app.large", **settings) for _ in range(100)]
        for consumer in consumers:
            consumer.subscribe(["app.wide"], on_assign=on_assign, on_revoke=on_revoke)
        wait_until("every member has its share", lambda: has_shares(consumers, {10, 11}), WAIT_SECONDS)

        before = dict(owners)
        for consumer in consumers[90:]:
            consumer.close()
        staying = consumers[:90]
        wait_until("the others have taken over", lambda: has_shares(staying, {11, 12}), WAIT_SECONDS)
        self.assertEqual([number for number, old in before.items() if old in staying and owners[number] != old], [])

        values = [str(number).encode() for number in range(self.PARTITIONS)]
        self.produce("app.wide", [{"value": value, "partition": int(value)} for value in values])
        wait_until(
            "all records arrive", lambda: has_shares(staying, {11, 12}) and len(received) >= len(values), WAIT_SECONDS
        )
        self.assertCountEqual(received, values)
        self.assertEqual(overlaps, [])


class FiveBrokers(ScaleTest):
    """Each broker lacks a replica of many partitions, so it must query the others for their leaders."""

    BROKERS = 5
    PARTITIONS = 1024

    def test_new_clients_reach_every_partition_while_broker_stalls(self):
        self.create("wide", self.PARTITIONS)
        self.produce_to_every_partition()
        stalled = self.cluster.processes[self.cluster.nodes[0].name]
        stalled.send_signal(signal.SIGSTOP)
        self.addCleanup(stalled.send_signal, signal.SIGCONT)
        running = {"bootstrap_servers": ",".join(self.cluster.addresses[1:]), "socket_timeout_ms": 10_000}
        self.produce_to_every_partition(**running)

        consumer = self.consumer("reader", enable_auto_commit=False, **running)
        consumer.assign([TopicPartition("wide", number, 0) for number in range(self.PARTITIONS)])
        counts = collections.Counter(message.partition() for message in self.consume(consumer, 2 * self.PARTITIONS))
        self.assertEqual(counts, dict.fromkeys(range(self.PARTITIONS), 2))

    def produce_to_every_partition(self, **settings):
        records = [{"value": "x", "partition": number} for number in range(self.PARTITIONS)]
        reports = self.produce("wide", records, enable_idempotence=True, **settings)
        self.assertEqual([report.error() for report in reports if report.error()], [])
