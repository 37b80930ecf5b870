"""Stored batches with real clients: their size, their timestamps, and the APIs that show single messages."""

import http.client
import json
import time

import kafka
from confluent_kafka import TopicPartition
from confluent_kafka.admin import OffsetSpec
from qa.servers import TIMEOUT_SECONDS, request, wait_until

from .fixture import ClusterTest, result

CODECS = ("gzip", "snappy", "lz4", "zstd")
HOUR_MS = 3_600_000
NDJSON = {"content-type": "application/x-ndjson"}


def event(number):
    return {"id": number, "type": "page_view", "agent": "Mozilla/5.0 (X11; Linux x86_64)" * 4}


class Records(ClusterTest):
    def read_pages(self, topic, count):
        messages = []
        while len(messages) < count:
            offset = messages[-1]["offset"] + 1 if messages else "earliest"
            page = self.cluster.rest("GET", f"topics/{topic}/messages?from={offset}&limit=700")["messages"]
            self.assertTrue(page)
            messages += page
        return messages

    def test_batches_stay_compressed_and_other_apis_show_single_messages(self):
        values = [json.dumps(event(number)).encode() for number in range(2000)]
        records = [{"value": value, "headers": {"content-type": "application/json"}} for value in values]
        for codec in CODECS:
            with self.subTest(codec):
                self.create(codec, 1)
                self.produce(codec, records, compression_type=codec, linger_ms=200)
                self.assertLess(self.cluster.rest("GET", f"topics/{codec}")["bytes"], sum(map(len, values)) / 5)
                self.cluster.rest("POST", f"topics/{codec}/messages", event(2000))
                consumed = self.consume(self.consumer(codec, codec, check_crcs=True), 2001)
                expected = [event(number) for number in range(2001)]
                self.assertEqual([json.loads(message.value()) for message in consumed], expected)
                self.assertEqual([message["data"] for message in self.read_pages(codec, 2001)], expected)

    def test_purge_within_batch_hides_records_from_every_reader(self):
        self.create("cut", 1)
        self.produce("cut", [{"key": str(number)} for number in range(100)], compression_type="zstd", linger_ms=200)
        self.cluster.rest("PUT", "topics/cut/subscriptions/all", {"start": "earliest"})
        result(self.admin().delete_records([TopicPartition("cut", 0, 40)]))
        expected = [str(number) for number in range(40, 100)]
        pulled = []
        for _ in expected:
            body = {"max": 1, "wait_seconds": 20}
            pulled += self.cluster.rest("POST", "topics/cut/subscriptions/all/pull", body)["messages"]
        self.assertEqual([message["key"] for message in pulled], expected)
        self.assertEqual([message["key"] for message in self.read_pages("cut", 60)], expected)
        self.assertEqual(
            [message.key().decode() for message in self.consume(self.consumer("cut", "cut"), 60)], expected
        )

    def test_live_stream_delivers_each_record_of_batches(self):
        self.create("live", 1)
        connection = http.client.HTTPConnection("127.0.0.1", self.cluster.nodes[0].port, timeout=TIMEOUT_SECONDS)
        self.addCleanup(connection.close)
        connection.request("GET", "/v1/topics/live/messages?from=earliest", headers={"accept": "text/event-stream"})
        events = connection.getresponse()
        # The messages of one batch exceed the size of one read of the stream.
        keys = [str(number) for number in range(12_000)]
        self.produce("live", [{"key": key} for key in keys], compression_type="lz4", linger_ms=500)
        received = []
        while len(received) < len(keys):
            line = events.readline()
            self.assertTrue(line, "the stream has ended")
            if line.startswith(b"data:"):
                received.append(json.loads(line.removeprefix(b"data:"))["key"])
        self.assertEqual(received, keys)

    def test_large_compressed_records_become_dead_letters_and_return(self):
        self.create("large", 1)
        self.cluster.rest("PUT", "queues/failed", {})
        subscription = "topics/large/subscriptions/strict"
        self.cluster.rest("PUT", subscription, {"dead_letter": "queue/failed", "max_deliveries": 1})
        values = [str(number) * 5_000_000 for number in range(4)]
        records = [{"value": value, "headers": {"content-type": "text/plain"}} for value in values]
        self.produce("large", records, compression_type="zstd", message_max_bytes=6_000_000)

        def pull_all():
            messages = []
            while len(messages) < len(values):
                pulled = self.cluster.rest("POST", f"{subscription}/pull", {"wait_seconds": 20})["messages"]
                self.assertTrue(pulled)
                messages += pulled
            self.assertTrue(sorted(message["data"] for message in messages) == values)
            return [message["ack_id"] for message in messages]

        self.cluster.rest("POST", f"{subscription}/nack", {"ack_ids": pull_all()})
        wait_until(
            "all are dead letters", lambda: self.cluster.rest("GET", subscription)["stats"]["dead_lettered"] == 4
        )
        self.cluster.rest("POST", "queues/failed/redrive")
        pull_all()

    def test_topic_codec_compresses_rest_publishes_without_loss(self):
        lines = [
            {"key": f"k{number}", "data": event(number), "attributes": {"n": str(number)}} for number in range(500)
        ]
        body = "".join(json.dumps(line) + "\n" for line in lines).encode()
        for codec in CODECS:
            with self.subTest(codec):
                topic = f"rest-{codec}"
                self.create(topic, 1, {"compression.type": codec, "max.message.bytes": "50000"})
                for _ in range(2):
                    self.cluster.rest("POST", f"topics/{topic}/messages", body, NDJSON | {"idempotency-key": "once"})
                view = self.cluster.rest("GET", f"topics/{topic}")
                self.assertEqual(view["messages"], 500)
                self.assertLess(view["bytes"], len(body) / 4)
                for line, message in zip(lines, self.read_pages(topic, 500), strict=True):
                    found = (message["key"], message["data"], message["attributes"]["n"], message["content_type"])
                    self.assertEqual(found, (line["key"], line["data"], line["attributes"]["n"], "application/json"))
                consumed = self.consume(self.consumer(topic, topic, check_crcs=True), 500)
                self.assertEqual(
                    [json.loads(message.value()) for message in consumed], [line["data"] for line in lines]
                )

        self.create("rest-plain", 1, {"max.message.bytes": "50000"})
        port = self.cluster.nodes[-1].port
        self.assertEqual(request(port, "POST", "/v1/topics/rest-plain/messages", body, NDJSON).status, 413)

    def test_kafka_python_reads_batches_that_broker_has_compressed(self):
        for codec in ("gzip", "snappy"):
            topic = f"recompressed-{codec}"
            self.create(topic, 1, {"compression.type": codec})
            values = [b"%d" % number * 1000 for number in range(100)]
            self.produce(topic, [{"value": value} for value in values], compression_type="zstd")
            consumer = kafka.KafkaConsumer(
                topic,
                bootstrap_servers=self.cluster.addresses,
                auto_offset_reset="earliest",
                consumer_timeout_ms=60_000,
            )
            self.addCleanup(consumer.close)
            self.assertEqual([next(consumer).value for _ in values], values)

    def test_lookup_and_retention_use_timestamps_of_producer(self):
        now = int(time.time() * 1000)
        self.create("history", 1, {"retention.ms": str(10 * HOUR_MS), "segment.ms": "5000"})
        for hours in (30, 2, 5, 1, 3):
            self.produce("history", [{"value": "v", "timestamp": now - hours * HOUR_MS}] * 2)
        admin = self.admin()

        def offset(spec):
            return result(admin.list_offsets({TopicPartition("history", 0): spec})).offset

        self.assertEqual(offset(OffsetSpec.for_timestamp(now - 4 * HOUR_MS)), 2)
        self.assertEqual(offset(OffsetSpec.for_timestamp(now - 2 * HOUR_MS + 1)), 6)
        self.assertEqual(offset(OffsetSpec.max_timestamp()), 6)
        wait_until("retention deletes the oldest batch", lambda: offset(OffsetSpec.earliest()) == 2)

    def test_end_offsets_of_many_partitions_include_every_acknowledged_record(self):
        self.create("wide", 60)
        admin = self.admin()
        latest = {TopicPartition("wide", index): OffsetSpec.latest() for index in range(60)}
        for count in range(1, 4):
            self.produce("wide", [{"value": "v", "partition": index} for index in range(60)], enable_idempotence=True)
            ends = [future.result(TIMEOUT_SECONDS).offset for future in admin.list_offsets(latest).values()]
            self.assertEqual(ends, [count] * 60)
