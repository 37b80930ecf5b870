"""librdkafka and kafka-python."""

import base64
import json
import os
import socket
import struct
import time

import kafka
from confluent_kafka import ConsumerGroupTopicPartitions, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AlterConfigOpType, ConfigEntry, ConfigResource, NewPartitions, NewTopic
from qa.servers import request, wait_until

from .cluster import Cluster
from .fixture import ClusterTest, result
from .raw_producer import OUT_OF_ORDER, RawProducer

TRACEPARENT = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"
RECORDS = [
    {
        "key": b"\xff\x00",
        "value": b"\x80" * 5000,
        "headers": [("a", b"1"), ("a", b"\xff"), ("b", None)],
        "timestamp": 7,
    },
    {"key": b"", "value": b"", "headers": [], "timestamp": int(time.time() * 1000) + 600_000},
    {"key": None, "value": None, "headers": [("traceparent", TRACEPARENT.encode())], "timestamp": 1},
]


def fields(message):
    headers, (_, timestamp) = message.headers() or [], message.timestamp()
    return {"key": message.key(), "value": message.value(), "headers": headers, "timestamp": timestamp}


class Records(ClusterTest):
    def test_every_codec_and_acks_level_keeps_all_fields(self):
        topic, options = "Mixed_Case." + "x" * 238, [("gzip", -1), ("snappy", 1), ("lz4", -1), ("zstd", 1), ("none", 0)]
        for codec, acks in options:
            reports = self.produce(topic, RECORDS, compression_type=codec, acks=acks)
            self.assertEqual([report.error() for report in reports], [None] * 3)
        messages = self.consume(self.consumer("fields", topic, check_crcs=True), 15)
        self.assertEqual([fields(message) for message in messages], RECORDS * 5)

        first, _, third = self.cluster.rest("GET", f"topics/{topic}/messages?from=earliest&limit=3")["messages"]
        self.assertEqual(
            (base64.b64decode(first["key"]), third["attributes"]["traceparent"]), (b"\xff\x00", TRACEPARENT)
        )

    def test_pipelined_batches_stay_in_order(self):
        records = [{"value": str(number)} for number in range(3000)]
        for is_idempotent in (False, True):
            topic = f"ordered-{is_idempotent}"
            reports = self.produce(topic, records, batch_num_messages=7, enable_idempotence=is_idempotent)
            self.assertEqual([(it.offset(), int(it.value())) for it in reports], [(it, it) for it in range(3000)])

    def test_rest_and_kafka_python_choose_same_partition(self):
        self.cluster.quartet("topic", "create", "keyed", "--partitions=6", "--key-hash=murmur2")
        producer = kafka.KafkaProducer(bootstrap_servers=self.cluster.addresses, compression_type="snappy")
        self.addCleanup(producer.close)
        for key in map(str, range(20)):
            self.cluster.rest("POST", "topics/keyed/messages", b"rest", {"x-key": key, "content-type": "text/plain"})
            producer.send("keyed", b"kafka" * 100, key.encode()).get(60)
        consumer = kafka.KafkaConsumer(
            "keyed", bootstrap_servers=self.cluster.addresses, group_id="python", auto_offset_reset="earliest"
        )
        self.addCleanup(consumer.close)
        records = [next(consumer) for _ in range(40)]
        consumer.commit()
        self.assertEqual(len({(record.key, record.partition) for record in records}), 20)
        published = next(record for record in records if record.value == b"rest")
        self.assertEqual(dict(published.headers).keys(), {"traceparent", "content-type"})
        self.assert_group_has_consumed("python", 40)

    def test_key_hash_is_fixed_and_exported(self):
        self.create("hashed", 2)
        view, port = self.cluster.rest("GET", "topics/hashed"), self.cluster.nodes[-1].port
        self.assertEqual(self.cluster.rest("PUT", "topics/hashed", view)["key_hash"], "murmur2")
        for method in ("PUT", "PATCH"):
            self.assertEqual(request(port, method, "/v1/topics/hashed", {"key_hash": "fnv"}).status, 409)
        exported = self.cluster.quartet("export", "--only", "broker")
        self.cluster.rest("DELETE", "topics/hashed")
        self.cluster.quartet("apply", "-f", "-", stdin=exported)
        self.assertEqual(self.cluster.rest("GET", "topics/hashed")["key_hash"], "murmur2")

    def test_lookup_by_time_and_deleted_records(self):
        self.produce("timed", [{"value": "old"}] * 3)
        time.sleep(0.3)
        between = int(time.time() * 1000)
        time.sleep(0.3)
        self.produce("timed", [{"value": "new"}])
        consumer = self.consumer("timed", auto_offset_reset="error")
        found = [consumer.offsets_for_times([TopicPartition("timed", 0, at)], 60)[0] for at in (between, 2 * between)]
        self.assertEqual([it.offset for it in found], [3, -1])
        self.assertEqual(result(self.admin().delete_records([TopicPartition("timed", 0, 2)])).low_watermark, 2)
        self.assertEqual(consumer.get_watermark_offsets(TopicPartition("timed", 0), 60), (2, 4))
        for offset in (1, 5):
            consumer.assign([TopicPartition("timed", 0, offset)])
            self.assertIn("Offset out of range", consumer.poll(60).error().str())

    def test_backlog_is_complete_and_omits_records_deleted_between_fetches(self):
        values = [b"%05d" % number * 200 for number in range(3000)]
        self.produce("backlog", [{"value": value} for value in values], batch_size=50_000)
        consumer = self.consumer("backlog", "backlog", max_partition_fetch_bytes=70_000)
        self.assertEqual([message.value() for message in self.consume(consumer, len(values))], values)

        # The broker reads ahead after the first fetch.
        metadata = self.admin().list_topics("backlog", 60)
        leader = metadata.brokers[metadata.topics["backlog"].partitions[0].leader]
        with (
            socket.create_connection((leader.host, leader.port), 60) as connection,
            connection.makefile("rb") as responses,
        ):

            def fetch(offset):
                # Fetch version 4, with space for one record.
                request = struct.pack(">hhihiiiib", 1, 4, 0, 0, -1, 0, 1, 1500, 0)
                request += struct.pack(">ih7siiqi", 1, 7, b"backlog", 1, 0, offset, 1500)
                connection.sendall(struct.pack(">i", len(request)) + request)
                return responses.read(int.from_bytes(responses.read(4)))[29:31]

            self.assertEqual(fetch(0), b"\0\0")
            result(self.admin().delete_records([TopicPartition("backlog", 0, 100)]))
            self.assertEqual(fetch(1), b"\0\1", "OFFSET_OUT_OF_RANGE")

    def test_rejected_batch_stores_nothing(self):
        self.create("table", 1, {"cleanup.policy": "compact"})
        for record, error in [
            ({"value": "v"}, "INVALID_RECORD"),
            ({"key": "k", "value": os.urandom(2**21)}, "MSG_SIZE_TOO_LARGE"),
            ({"key": "k", "value": "v" * 2**24}, "MSG_SIZE_TOO_LARGE"),
            ({"key": "k", "value": "v", "timestamp": 2**50}, "INVALID_TIMESTAMP"),
        ]:
            (report,) = self.produce("table", [record], compression_type="zstd", message_max_bytes=2**25)
            self.assertEqual(report.error().name(), error)
        self.assertEqual(self.cluster.rest("GET", "topics/table")["messages"], 0)
        self.produce("table", [{"key": "a", "value": b""}, {"key": "b", "value": None}])
        self.assertEqual([it.value() for it in self.consume(self.consumer("table", "table"), 2)], [b"", None])

    def test_invalid_frame_closes_connection(self):
        host, port = self.cluster.addresses[0].split(":")
        for frame in (b"GET / HTTP/1.1\r\n\r\n", bytes(4), b"\0\0\0\x0e\0\x03\0\x01\0\0\0\0\0\0\x7f\xff\xff\xff"):
            with socket.create_connection((host, int(port)), 20) as connection:
                connection.sendall(frame)
                self.assertEqual(connection.recv(1), b"")

    def test_consumer_receives_only_committed_transactions(self):
        self.create("transfers", 1)
        producer = Producer(self.config(transactional_id="transfers"))
        producer.init_transactions(60)
        for value, end in [("aborted", producer.abort_transaction), ("committed", producer.commit_transaction)]:
            producer.begin_transaction()
            producer.produce("transfers", value)
            producer.flush(60)
            end(60)
        (message,) = self.consume(self.consumer("transfers", "transfers"), 1)
        self.assertEqual((message.offset(), message.value()), (2, b"committed"))

    def test_consumer_protocol_continues_from_offsets_of_classic_group(self):
        self.create("switched", 1)
        for protocol in ("classic", "consumer"):
            self.produce("switched", [{"value": protocol}])
            consumer = self.consumer("switching", "switched", group_protocol=protocol)
            self.assertEqual(self.consume(consumer, 1)[0].value(), protocol.encode())
            self.assertEqual(self.cluster.rest("GET", "consumer-groups/switching")["protocol"], protocol)
            consumer.close()

    def test_topic_administration(self):
        admin, resource = self.admin(), ConfigResource("topic", "managed")
        result(admin.create_topics([NewTopic("managed", 1)], validate_only=True))
        self.create("managed", 2, {"retention.ms": "60000", "segment.bytes": "1000000"})
        for topic, error in [
            (NewTopic("managed", 1), "TOPIC_ALREADY_EXISTS"),
            (NewTopic("a b", 1), "TOPIC_EXCEPTION"),
            (NewTopic("other", 1025), "INVALID_PARTITIONS"),
            (NewTopic("other", 1, 4), "INVALID_REPLICATION_FACTOR"),
            (NewTopic("other", 1, config={"retention.hours": "1"}), "INVALID_CONFIG"),
        ]:
            self.assertEqual(self.error_of(admin.create_topics([topic])), error)
        self.assertEqual(self.error_of(admin.create_partitions([NewPartitions("managed", 1)])), "INVALID_PARTITIONS")
        result(admin.create_partitions([NewPartitions("managed", 3)]))
        change = ConfigEntry("retention.bytes", "5000000", incremental_operation=AlterConfigOpType.SET)
        result(admin.incremental_alter_configs([ConfigResource("topic", "managed", incremental_configs=[change])]))
        self.assertEqual(result(admin.describe_configs([resource]))["retention.ms"].value, "60000")
        topic = self.cluster.rest("GET", "topics/managed")
        self.assertEqual((topic["partitions"], topic["retention"]), (3, {"seconds": 60, "bytes": 5000000}))

        self.consumer("managed").commit(offsets=[TopicPartition("managed", 0, 1)], asynchronous=False)
        result(admin.delete_topics(["managed"]))
        self.create("managed", 1)
        offsets = result(admin.list_consumer_group_offsets([ConsumerGroupTopicPartitions("managed")]))
        self.assertEqual(offsets.topic_partitions, [])
        self.assertEqual([name for name in admin.list_topics(timeout=60).topics if name.startswith("_")], [])


class Idempotence(ClusterTest):
    REJECTED = (OUT_OF_ORDER, -1)

    def test_new_producer_must_start_at_sequence_0(self):
        producer = RawProducer(self.cluster.addresses, "young")
        self.create("young", 1)
        self.assertEqual([producer.send(sequence) for sequence in (1, 0, 1)], [self.REJECTED, (0, 0), (0, 1)])
        self.assertEqual([producer.send(sequence, epoch=1) for sequence in (1, 0)], [self.REJECTED, (0, 2)])

    def test_duplicate_succeeds_only_with_stored_result(self):
        self.create("retried", 1)
        # The age of this ID is unknown, so the producer may start at any sequence number.
        producer = RawProducer(self.cluster.addresses, "retried", producer_id=2**63 - 1)
        last = 2**31 - 1
        sequences = [last - 1, last, 0, 1, 2, 3]
        results = [(0, offset) for offset in range(6)]
        self.assertEqual(producer.send(sequences[0]), results[0])
        self.assertEqual(producer.send(last - 2), self.REJECTED)
        self.assertEqual([producer.send(sequence) for sequence in sequences], results)
        self.cluster.rest("POST", "topics/retried/purge", {"before": "latest"})
        self.assertEqual([producer.send(sequence) for sequence in sequences], [self.REJECTED, *results[1:]])

    def test_producer_continues_in_recreated_topic(self):
        self.create("recreated", 1)
        producer = RawProducer(self.cluster.addresses, "recreated")
        self.assertEqual(producer.send(0), (0, 0))
        self.cluster.rest("DELETE", "topics/recreated")
        self.create("recreated", 1)
        for node in self.cluster.nodes:
            wait_until("the topic is new", lambda node=node: self.is_empty(node, "recreated"))
        error, _ = producer.send(1)
        self.assertEqual(error, 0)
        self.assertEqual(producer.send(0), self.REJECTED)

    def is_empty(self, node, topic):
        response = request(node.port, "GET", f"/v1/topics/{topic}")
        return response.status == 200 and response.json()["messages"] == 0


class RecreatedTopic(ClusterTest):
    @classmethod
    def new_cluster(cls):
        return Cluster(size=1)

    def next_event(self, path, last_id):
        """Returns the offset and the ID of the event that follows `last_id`."""
        headers = {"accept": "text/event-stream"} | ({"last-event-id": last_id} if last_id else {})
        response = request(self.cluster.nodes[0].port, "GET", f"/v1/{path}from=earliest&limit=1", None, headers)
        fields = dict(line.split(": ", 1) for line in response.body.decode().splitlines() if ": " in line)
        return json.loads(fields["data"])["offset"], fields["id"]

    def test_stale_cursors_and_event_ids_start_at_first_record(self):
        cursor = "earliest"
        event_ids = dict.fromkeys(["topics/again/messages?", "subjects?match=again&"])
        for _ in range(3):
            self.create("again", 1)
            self.produce("again", [{"value": "v"}] * 3)
            if "@" in cursor:
                purged = request(self.cluster.nodes[0].port, "POST", "/v1/topics/again/purge", {"before": cursor})
                self.assertEqual(purged.status, 416)
            for expected in (0, 1):
                page = self.cluster.rest("GET", f"topics/again/messages?limit=1&from={cursor}")
                self.assertEqual(page["messages"][0]["offset"], expected)
                cursor = page["next"]
                for path, last_id in event_ids.items():
                    offset, event_ids[path] = self.next_event(path, last_id)
                    self.assertEqual(offset, expected, last_id)
            self.assertEqual(self.cluster.rest("GET", "topics/again/messages?from=2")["messages"][0]["offset"], 2)
            self.assertEqual(self.cluster.rest("POST", "topics/again/purge", {"before": cursor})["removed"], 2)
            self.cluster.rest("DELETE", "topics/again")


class Groups(ClusterTest):
    """Clients reach only one broker, which forwards their requests."""

    @classmethod
    def new_cluster(cls):
        return Cluster(size=4, listeners=1)

    def wait_for_shares(self, consumers, share):
        def is_balanced():
            for consumer in consumers:
                consumer.poll(0.02)
            return all(len(consumer.assignment()) == share for consumer in consumers)

        wait_until(f"each consumer has {share} partitions", is_balanced)

    def test_members_share_partitions(self):
        self.create("shared", 6)
        for strategy in ("range", "cooperative-sticky"):
            consumers = []
            for share in (6, 3, 2):
                settings = {"partition_assignment_strategy": strategy, "heartbeat_interval_ms": 100}
                consumers.append(self.consumer(strategy, "shared", **settings))
                self.wait_for_shares(consumers, share)
            self.assertEqual(len(result(self.admin().describe_consumer_groups([strategy])).members), 3)
            consumers.pop().close()
            self.wait_for_shares(consumers, 3)
            members = self.cluster.rest("GET", f"consumer-groups/{strategy}")["members"]
            self.assertEqual([len(member["partitions"]) for member in members], [3, 3])

    def test_static_member_is_replaced_without_rebalance(self):
        self.create("static", 2)
        settings, revoked = {"heartbeat_interval_ms": 100}, []
        first, other = (self.consumer("static", "static", group_instance_id=name, **settings) for name in "ab")
        other.subscribe(["static"], on_revoke=lambda *_: revoked.append(True))
        self.wait_for_shares([first, other], 1)
        revoked.clear()
        first.close()
        self.wait_for_shares([self.consumer("static", "static", group_instance_id="a", **settings), other], 1)
        self.assertEqual(revoked, [])

    def test_offsets_show_lag_and_can_be_reset(self):
        self.create("lagging", 4)
        self.produce("lagging", [{"value": "v", "partition": number % 4} for number in range(40)])
        consumer, path = self.consumer("a/b c", "lagging"), "consumer-groups/a%2Fb%20c"
        self.consume(consumer, 40)
        reset = {"topic": "lagging", "to": "7"}
        self.assertEqual(request(self.cluster.nodes[0].port, "POST", f"/v1/{path}/reset", reset).status, 409)
        self.assertEqual(self.error_of(self.admin().delete_consumer_groups(["a/b c"])), "NON_EMPTY_GROUP")
        consumer.close()
        self.assert_group_has_consumed("a%2Fb%20c", 40)
        self.assertIn(
            "lag of 40 messages", self.cluster.quartet("consumer-group", "reset", "a/b c", "lagging", "--to=0")
        )
        self.assertEqual(self.cluster.rest("POST", f"{path}/reset", reset)["lag"], 12)
        self.assertRegex(self.cluster.quartet("consumer-group", "ls"), "a/b c +Empty +0 +12")

        def metrics():
            return "".join(request(node.port, "GET", "/metrics").body.decode() for node in self.cluster.nodes)

        wait_until("a broker reports the lag", lambda: '="a/b c",messaging_destination_name="lagging"} 12' in metrics())
        consumer = self.consumer("a/b c", "lagging")
        self.assertEqual({message.offset() for message in self.consume(consumer, 12)}, {7, 8, 9})
        consumer.close()
        admin = self.admin()
        self.assertEqual([it.group_id for it in admin.list_consumer_groups().result(60).valid].count("a/b c"), 1)
        result(admin.delete_consumer_groups(["a/b c"]))
        self.assertEqual(request(self.cluster.nodes[0].port, "GET", f"/v1/{path}").status, 404)


class Security(ClusterTest):
    @classmethod
    def setUpClass(cls):
        # The client listener needs TLS too, so readiness is read from the metrics listener.
        settings = 'auth.tokens_file = "tokens"\ntls = { certificate_file = "cert.pem", key_file = "key.pem" }\n'
        cls.cluster = Cluster(1, settings=f'{settings}metrics_listen = ["http://127.0.0.1:29099"]')
        cls.addClassCleanup(cls.cluster.close)
        subject = "-subj /CN=broker -addext subjectAltName=IP:127.0.0.1"
        key = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key.pem"
        cls.cluster.run(*f"openssl req -x509 {key} {subject} -out cert.pem".split())
        roles = {"admin": "admin", "app": "write,consume --prefix app."}
        command = "quartet token new {} --file tokens --role {}"
        cls.tokens = {name: cls.cluster.run(*command.format(name, it).split()).strip() for name, it in roles.items()}
        cls.cluster.start(ready_port=29099)

    def config(self, token="admin", **settings):
        sasl = {"sasl_mechanism": "PLAIN", "sasl_username": "token", "sasl_password": self.tokens.get(token, token)}
        tls = {"security_protocol": "SASL_SSL", "ssl_ca_location": str(self.cluster.directory / "cert.pem")}
        return super().config(**sasl | tls | settings)

    def test_token_limits_topics_and_groups(self):
        for topic in ("app.orders", "other"):
            self.create(topic, 1)
        errors = [self.produce(topic, [{"value": "v"}], token="app")[0].error() for topic in ("app.orders", "other")]
        self.assertEqual([error and error.name() for error in errors], [None, "TOPIC_AUTHORIZATION_FAILED"])
        self.consume(self.consumer("app.billing", "app.orders", token="app"), 1)
        error = self.consumer("billing", "app.orders", token="app").poll(60).error()
        self.assertEqual(error.name(), "GROUP_AUTHORIZATION_FAILED")
        admin = self.admin(token="app")
        self.assertEqual(self.error_of(admin.delete_topics(["app.orders"])), "TOPIC_AUTHORIZATION_FAILED")
        self.assertTrue(admin.list_topics("app.new", 60).topics["app.new"].error)
        self.assertEqual(list(admin.list_topics(timeout=60).topics), ["app.orders"])

    def test_client_without_valid_token_is_rejected(self):
        for settings, codes in [
            ({"token": "wrong"}, {KafkaError._AUTHENTICATION}),
            ({"security_protocol": "SSL"}, {KafkaError._TRANSPORT, KafkaError._ALL_BROKERS_DOWN}),
        ]:
            errors = []
            producer = Producer(self.config(**settings), error_cb=errors.append)
            with self.assertRaises(KafkaException):
                producer.list_topics(timeout=1)
            wait_until("the client reports an error", lambda: producer.poll(0.1) >= 0 and bool(errors))  # noqa: B023
            self.assertIn(errors[0].code(), codes)
