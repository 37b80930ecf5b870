"""The other APIs of the broker while librdkafka has open, aborted and committed transactions."""

import http.client
import json
import random
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from confluent_kafka import Producer, TopicPartition
from qa.servers import TIMEOUT_SECONDS, request, succeed, wait_until

from .fixture import ClusterTest


class Webhook(BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers["content-length"])).decode()
        self.server.bodies.append(body)
        self.send_response(400 if body.startswith("poison") else 204)
        self.end_headers()

    def log_message(self, *arguments):
        pass


class Visibility(ClusterTest):
    def transactional(self, name, **settings):
        producer = Producer(self.config(transactional_id=name, transaction_timeout_ms=600_000, **settings))
        producer.init_transactions(TIMEOUT_SECONDS)
        return producer

    def write(self, producer, topic, *values):
        """Starts a transaction, and leaves it open once its records are stored."""
        producer.begin_transaction()
        for value in values:
            producer.produce(topic, key="key", value=value, headers={"kind": "wanted"})
        self.assertEqual(producer.flush(TIMEOUT_SECONDS), 0)

    def publish(self, topic, value):
        headers = {"x-key": "key", "x-attr-kind": "wanted", "content-type": "text/plain"}
        self.cluster.rest("POST", f"topics/{topic}/messages", value.encode(), headers)

    def read(self, topic, query="from=earliest"):
        return [message["data"] for message in self.cluster.rest("GET", f"topics/{topic}/messages?{query}")["messages"]]

    def subscribe(self, topic, name, **settings):
        self.cluster.rest("PUT", f"topics/{topic}/subscriptions/{name}", settings)

    def lag(self, topic, name):
        return self.cluster.rest("GET", f"topics/{topic}/subscriptions/{name}")["stats"]["lag"]

    def drain(self, topic, name):
        """Pulls and acks until the subscription has no lag."""
        path, values = f"topics/{topic}/subscriptions/{name}", []

        def is_drained():
            messages = self.cluster.rest("POST", f"{path}/pull", {"max": 100})["messages"]
            if messages:
                self.cluster.rest("POST", f"{path}/ack", {"ack_ids": [message["ack_id"] for message in messages]})
            values.extend(message["data"] for message in messages)
            return self.lag(topic, name) == 0

        wait_until(f"{name} has no lag", is_drained)
        return values

    def stream(self, path, node=None):
        """Opens an SSE stream, and returns a function that reads the data of its next events."""
        port = (node or self.cluster.nodes[0]).port
        connection = http.client.HTTPConnection("127.0.0.1", port, timeout=TIMEOUT_SECONDS)
        self.addCleanup(connection.close)
        connection.request("GET", f"/v1/{path}", headers={"accept": "text/event-stream"})
        response = connection.getresponse()
        self.assertEqual(response.status, 200)
        events = (json.loads(line[5:]) for line in response if line.startswith(b"data:"))
        values = (event["data"] for event in events if "offset" in event)
        return lambda count: [next(values) for _ in range(count)]

    def webhook(self, topic, **settings):
        server = ThreadingHTTPServer(("127.0.0.1", 0), Webhook)
        server.bodies = []
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.addCleanup(server.server_close)
        self.addCleanup(server.shutdown)
        push = {"url": f"http://127.0.0.1:{server.server_port}/"}
        self.subscribe(topic, "hook", start="earliest", push=push, **settings)
        return server.bodies

    def open_transactions(self, topic):
        series = f'messaging_quartet_topic_open_transactions{{messaging_destination_name="{topic}"}}'
        texts = [succeed(node.port, "GET", "/metrics").body.decode() for node in self.cluster.nodes]
        return sum(float(line.split()[1]) for text in texts for line in text.splitlines() if line.startswith(series))

    def test_every_reader_sees_committed_records_only(self):
        topic = "shop.orders"
        self.create(topic, 1)
        self.subscribe(topic, "all", start="earliest")
        self.subscribe(topic, "filtered", start="earliest", filter={"kind": {"prefix": "want"}}, ordered_by_key=True)
        pushed = self.webhook(topic)
        from_start = self.stream(f"topics/{topic}/messages?from=earliest")
        self.publish(topic, "before")
        self.consumer("lagging").commit(offsets=[TopicPartition(topic, 0, 0)], asynchronous=False)
        committing, aborting = self.transactional("committing"), self.transactional("aborting", compression_type="zstd")
        self.write(committing, topic, "committed 1", "committed 2")
        self.write(aborting, topic, "aborted 1", "aborted 2")
        self.publish(topic, "behind")
        aborting.abort_transaction(TIMEOUT_SECONDS)

        self.assertEqual(self.read(topic), ["before"])
        self.assertEqual(self.read(topic, "from=0:5"), [])
        beyond_end = request(self.cluster.nodes[0].port, "GET", f"/v1/topics/{topic}/messages?from=0:99")
        self.assertEqual(beyond_end.status, 416)
        (stats,) = self.cluster.rest("GET", f"topics/{topic}")["partition_stats"]
        self.assertEqual((stats["next"], stats["messages"]), (1, 1))
        self.assertEqual(self.cluster.rest("GET", "consumer-groups/lagging")["lag"], 1)
        self.assertEqual([self.drain(topic, name) for name in ("all", "filtered")], [["before"]] * 2)
        wait_until("the webhook has the first message", lambda: self.lag(topic, "hook") == 0)
        self.assertEqual(pushed, ["before"])
        wait_until("one transaction is open", lambda: self.open_transactions(topic) == 1)

        self.subscribe(topic, "latest", start="latest")
        self.subscribe(topic, "sought", start="earliest")
        self.cluster.rest("POST", f"topics/{topic}/subscriptions/sought/seek", {"to": "latest"})
        from_latest = self.stream(f"topics/{topic}/messages?from=latest")
        wildcard = self.stream("subjects?match=shop.*")
        committing.commit_transaction(TIMEOUT_SECONDS)
        self.publish(topic, "after")

        later = ["committed 1", "committed 2", "behind", "after"]
        self.assertEqual(from_start(5), ["before", *later])
        self.assertEqual((from_latest(4), wildcard(4)), (later, later))
        self.assertEqual(self.read(topic), ["before", *later])
        self.assertEqual(self.read(topic, "from=0:5"), ["behind", "after"])
        for name in ("all", "filtered", "latest", "sought"):
            self.assertEqual(self.drain(topic, name), later, name)
        self.drain_webhook(topic)
        self.assertEqual(set(pushed), {"before", *later})
        self.assertEqual(self.cluster.rest("GET", f"topics/{topic}")["messages"], 5)
        self.assertEqual(self.cluster.rest("GET", "consumer-groups/lagging")["lag"], 5)
        self.assertEqual(self.open_transactions(topic), 0)
        consumer = self.consumer("reading", topic, isolation_level="read_committed")
        self.assertEqual([message.value().decode() for message in self.consume(consumer, 5)], ["before", *later])

    def test_webhook_and_dead_letters_get_single_records_of_compressed_batches(self):
        for codec in ("gzip", "snappy", "lz4", "zstd"):
            with self.subTest(codec):
                self.create(codec, 1)
                self.cluster.rest("PUT", f"queues/{codec}", {})
                pushed = self.webhook(codec, dead_letter=f"queue/{codec}", max_deliveries=1)
                values = [f"{'poison' if number == 7 else 'order'} {number} {'x' * 500}" for number in range(20)]
                producer = self.transactional(codec, compression_type=codec, linger_ms=200)
                self.write(producer, codec, *[f"poison {'aborted' * 100}"] * 5)
                producer.abort_transaction(TIMEOUT_SECONDS)
                self.write(producer, codec, *values)
                producer.commit_transaction(TIMEOUT_SECONDS)
                (letter,) = self.cluster.rest("POST", f"queues/{codec}/receive", {"wait_seconds": 50})["messages"]
                self.assertEqual((letter["data"], letter["attributes"]["kind"]), (values[7], "wanted"))
                self.drain_webhook(codec)
                self.assertEqual(set(pushed), set(values))
                self.assertEqual(self.cluster.rest("GET", f"queues/{codec}")["stats"]["messages"], 1)
                self.assertLess(self.cluster.rest("GET", f"topics/{codec}")["bytes"], sum(map(len, values)) / 2)

    def drain_webhook(self, topic):
        wait_until("the webhook has all messages", lambda: self.lag(topic, "hook") == 0)

    def test_readers_that_start_at_latest_during_outage_receive_open_transaction(self):
        topic = "outage"
        self.cluster.rest("PUT", f"topics/{topic}", {"replicas": 1})
        self.publish(topic, "before")
        self.subscribe(topic, "sought", start="earliest")
        producer = self.transactional(topic)
        self.write(producer, topic, "committed")
        (placement,) = self.cluster.rest("GET", f"topics/{topic}")["placement"]
        (host,) = [node for node in self.cluster.nodes if node.name == placement["leader"]]
        streaming, other = [node for node in self.cluster.nodes if node != host]
        path = f"/v1/topics/{topic}"

        def creates_subscription():
            request(other.port, "PUT", f"{path}/subscriptions/late", {})
            return b'"late"' in request(other.port, "GET", "/v1/topics").body

        self.cluster.kill(host)
        try:
            streams = [self.stream(url, streaming) for url in (f"topics/{topic}/messages", f"subjects?match={topic}")]
            wait_until("the catalog has the subscription", creates_subscription)
            seek = request(other.port, "POST", f"{path}/subscriptions/sought/seek", {"to": "latest"})
            self.assertIn(seek.status, (503, 504))
            producer.commit_transaction(TIMEOUT_SECONDS)
            # The streams must find their start only after the partition has the marker.
            self.cluster.processes[streaming.name].send_signal(signal.SIGSTOP)
        finally:
            self.cluster.start(host)
        try:
            messages = f"{path}/messages"
            wait_until("the commit is visible", lambda: b"committed" in request(host.port, "GET", messages).body)
        finally:
            self.cluster.processes[streaming.name].send_signal(signal.SIGCONT)

        wait_until(
            "the partition has the subscription",
            lambda: request(self.cluster.nodes[-1].port, "GET", f"{path}/subscriptions/late").status == 200,
        )
        self.publish(topic, "after")
        self.assertEqual([stream(1) for stream in streams], [["committed"]] * 2)
        self.assertEqual(self.drain(topic, "late"), ["committed", "after"])
        self.assertEqual(self.drain(topic, "sought"), ["before", "committed", "after"])

    def test_readers_pass_aborted_transaction_of_many_spans(self):
        self.cluster.rest("PUT", "topics/large", {"partitions": 1})
        self.subscribe("large", "filtered", start="earliest", filter={"kind": {"prefix": "want"}})
        live = self.stream("topics/large/messages?from=earliest")
        self.publish("large", "before")
        producer = self.transactional("large")
        self.write(producer, "large", *["x" * 300_000] * 40)
        producer.abort_transaction(TIMEOUT_SECONDS)
        self.publish("large", "after")
        self.assertEqual(live(2), ["before", "after"])
        self.assertEqual(self.read("large", "from=0:1&limit=1"), ["after"])
        self.assertEqual(self.drain("large", "filtered"), ["before", "after"])

    def run_transactions(self, topic, name):
        """Commits or aborts 30 transactions, and returns the committed values."""
        producer, decisions, committed = self.transactional(name), random.Random(name), []
        for number in range(30):
            values = [f"{name} {number} {index}" for index in range(decisions.randint(1, 30))]
            self.write(producer, topic, *values)
            if decisions.random() < 0.3:
                producer.abort_transaction(TIMEOUT_SECONDS)
            else:
                producer.commit_transaction(TIMEOUT_SECONDS)
                committed.extend(values)
        return committed

    def test_readers_agree_on_interleaved_transactions_while_leader_stalls(self):
        topic = "interleaved"
        self.create(topic, 1)
        self.subscribe(topic, "filtered", start="earliest", filter={"kind": {"prefix": "want"}})
        (placement,) = self.cluster.rest("GET", f"topics/{topic}")["placement"]
        leader = self.cluster.processes[placement["leader"]]
        survivor = next(node for node in self.cluster.nodes if node.name != placement["leader"])
        live = self.stream(f"topics/{topic}/messages?from=earliest", survivor)

        def has_other_leader():
            response = request(survivor.port, "GET", f"/v1/topics/{topic}")
            leaders = [group["leader"] for group in response.json().get("placement", [])]
            return leaders not in ([], [None], [placement["leader"]])

        with ThreadPoolExecutor() as pool:
            runs = [pool.submit(self.run_transactions, topic, f"interleaved-{number}") for number in range(4)]
            streamed = live(50)
            leader.send_signal(signal.SIGSTOP)
            try:
                wait_until("another broker leads", has_other_leader)
            finally:
                leader.send_signal(signal.SIGCONT)
            committed = [value for run in runs for value in run.result()]
        streamed += live(len(committed) - 50)
        self.assertCountEqual(streamed, committed)
        consumer = self.consumer("interleaved", topic, isolation_level="read_committed")
        self.assertEqual([message.value().decode() for message in self.consume(consumer, len(committed))], streamed)
        # A change of the leader can redeliver a message.
        self.assertEqual(set(self.drain(topic, "filtered")), set(streamed))

    def test_open_transaction_stays_hidden_across_restart_of_all_brokers(self):
        self.create("restarted", 1)
        producer = self.transactional("restarted")
        self.write(producer, "restarted", "aborted")
        producer.abort_transaction(TIMEOUT_SECONDS)
        self.write(producer, "restarted", "committed")
        self.publish("restarted", "behind")
        self.cluster.kill()
        self.cluster.start()
        port = self.cluster.nodes[-1].port
        path = "/v1/topics/restarted/messages"
        wait_until("the topic has a leader", lambda: request(port, "GET", path).status == 200)
        self.assertEqual(self.read("restarted"), [])
        producer.commit_transaction(TIMEOUT_SECONDS)
        self.assertEqual(self.read("restarted", "from=earliest&wait_seconds=30"), ["committed", "behind"])
