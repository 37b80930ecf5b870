"""Captures: nats-py publishes, and librdkafka, pika and a webhook consume."""

import asyncio
import json
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from queue import Queue
from threading import Thread

import pika
from confluent_kafka import OFFSET_BEGINNING, Consumer, TopicPartition
from nats.js.errors import BadRequestError, NoStreamResponseError, ServiceUnavailableError
from qa.cluster_tests import WAIT_SECONDS
from qa.clusters import LOOPBACK
from qa.examples import collector

from . import fixture
from .fixture import eventually, flush, synchronize
from .servers import Brokers

LOST = "messaging_quartet_capture_lost_messages_total"


def serve_http(context, handler):
    """Returns the URL of a new server. `context` is `enterContext` or `enterClassContext`."""

    class Server(ThreadingHTTPServer):
        def __exit__(self, *exception):
            self.shutdown()
            super().__exit__(*exception)

    class QuietHandler(handler):
        def log_message(self, *_arguments):
            """Omits the access log."""

    server = context(Server((LOOPBACK, 0), QuietHandler))
    Thread(target=server.serve_forever, daemon=True).start()
    return f"http://{LOOPBACK}:{server.server_port}"


def numbered(count, size=0):
    return [str(number).ljust(size).encode() for number in range(count)]


class CaptureTest(fixture.ClusterTest):
    def capture(self, resource, *subjects, **settings):
        self.servers.rest("PUT", resource, settings)
        self.servers.rest("PUT", f"{resource}/capture", {"subjects": subjects})

    def queue_leader(self, queue):
        def read_leader():
            return self.servers.rest("GET", f"queues/{queue}")["placement"].get("leader")

        return self.servers.await_leader(queue, read_leader)

    def drain(self, queue, index):
        """Receives all messages of a queue over REST."""
        bodies = []
        request = {"max": 1000}
        while messages := self.servers.rest("POST", f"queues/{queue}/receive", request, index)["messages"]:
            bodies += [message["data"].encode() for message in messages]
        return bodies


class Consumers(CaptureTest):
    @classmethod
    def new_servers(cls):
        telemetry = {
            "otlp_endpoint": serve_http(cls.enterClassContext, collector.Handler),
            "otlp_protocol": "http/json",
        }
        listeners = ["nats.listen", "amqp.listen", "kafka.listen"]
        return Brokers(node={"listeners": listeners, "settings": {"telemetry": telemetry}})

    def consume_with_kafka(self, topic, count):
        consumer = Consumer({"bootstrap.servers": self.servers.nodes[1].addresses["kafka.listen"], "group.id": topic})
        self.addCleanup(consumer.close)
        consumer.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])
        return consumer.consume(count, WAIT_SECONDS)

    def get_with_pika(self, queue):
        node = self.servers.nodes[2]
        parameters = pika.ConnectionParameters(node.host("amqp.listen"), node.port("amqp.listen"))
        with pika.BlockingConnection(parameters) as connection:
            return connection.channel().basic_get(queue, auto_ack=True)

    def webhook(self):
        """Returns the URL of a new endpoint, and the queue that gets the headers and bodies of its requests."""
        requests = Queue()

        class Endpoint(BaseHTTPRequestHandler):
            def do_POST(self):
                requests.put((self.headers, self.rfile.read(int(self.headers["content-length"]))))
                self.send_response(204)
                self.end_headers()

        return serve_http(self.enterContext, Endpoint), requests

    async def test_one_publish_reaches_kafka_amqp_and_webhook_in_one_trace(self):
        self.capture("topics/orders", "orders.>")
        self.capture("queues/billing", "orders.*.paid")
        url, requests = self.webhook()
        self.servers.rest("PUT", "topics/orders/subscriptions/mail", {"push": {"url": url}})
        trace_id = "4bf92f3577b34da6a3ce929d0e0e4736"
        headers = {"Tenant": "acme", "Content-Type": "text/csv", "traceparent": f"00-{trace_id}-00f067aa0ba902b7-01"}
        stream = (await self.connect()).jetstream(timeout=WAIT_SECONDS)
        acknowledgement = await stream.publish("orders.eu.paid", b"7,42", headers=headers)
        self.assertEqual((acknowledgement.stream, acknowledgement.seq), ("orders", 1))

        (record,) = self.consume_with_kafka("orders", 1)
        self.assertEqual((record.key(), record.value()), (b"orders.eu.paid", b"7,42"))
        self.assertEqual(dict(record.headers())["Tenant"], b"acme")
        _, properties, body = self.get_with_pika("billing")
        self.assertEqual((body, properties.content_type), (b"7,42", "text/csv"))
        self.assertEqual(properties.headers["subject"], "orders.eu.paid")
        # The parent ID is that of the capture's span.
        self.assertRegex(properties.headers["traceparent"], f"^00-{trace_id}-[0-9a-f]{{16}}-01$")
        pushed_headers, pushed_body = requests.get(timeout=WAIT_SECONDS)
        self.assertEqual((pushed_headers["x-attr-tenant"], pushed_body), ("acme", b"7,42"))

        def span_names():
            return {batch["scopeSpans"][0]["spans"][0]["name"] for batch in list(collector.traces[trace_id])}

        await eventually("the trace has both copies", lambda: {"capture orders", "capture billing"} <= span_names())

    async def test_flood_above_high_water_mark_is_stored_in_order(self):
        self.capture("topics/flood", "flood")
        publisher = await self.connect()
        sent = numbered(100_000, 128)
        for body in sent:
            await publisher.publish("flood", body)
        acknowledgement = await publisher.jetstream(timeout=WAIT_SECONDS).publish("flood", b"last")
        self.assertEqual(acknowledgement.seq, len(sent) + 1)
        self.assertTrue([record.value() for record in self.consume_with_kafka("flood", len(sent))] == sent)

    async def test_jetstream_client_sees_duplicates_and_errors(self):
        self.capture("queues/small", "small", capacity={"messages": 1})
        stream = (await self.connect()).jetstream(timeout=WAIT_SECONDS)
        first, second = [await stream.publish("small", headers={"Nats-Msg-Id": "1"}, stream="small") for _ in range(2)]
        self.assertEqual((first.seq, bool(first.duplicate), second.seq, second.duplicate), (1, False, 1, True))
        with self.assertRaisesRegex(ServiceUnavailableError, "queue `small` has not stored"):
            await stream.publish("small")
        with self.assertRaises(BadRequestError):
            await stream.publish("small", stream="other")
        with self.assertRaises(NoStreamResponseError):
            await stream.publish("uncaptured")


class Faults(CaptureTest):
    secure = True

    async def test_requests_are_stored_once_in_order_while_leader_stalls(self):
        self.capture("queues/jobs", "app.jobs", ack_deadline_seconds=600)
        leader = self.queue_leader("jobs")
        index = (leader + 1) % self.size
        publisher = await self.connect(index, self.servers.tokens["limited"])
        inbox = publisher.new_inbox()
        replies = await publisher.subscribe(inbox)
        sent = numbered(10_000)
        for body in sent[:5_000]:
            await publisher.publish("app.jobs", body, reply=inbox)
        await flush(publisher)
        with self.servers.paused(leader):
            for body in sent[5_000:]:
                await publisher.publish("app.jobs", body, reply=inbox)
            acknowledgements = [json.loads((await replies.next_msg(WAIT_SECONDS)).data) for _ in sent]
            self.assertTrue(acknowledgements == [{"stream": "jobs", "seq": seq + 1} for seq in range(len(sent))])
            self.assertTrue(self.drain("jobs", index) == sent)

    async def test_broker_that_missed_new_capture_stores_its_first_message(self):
        self.servers.rest("PUT", "queues/missed", {})
        publisher = await self.connect(2)
        with self.servers.paused(2):
            self.servers.rest("PUT", "queues/missed/capture", {"subjects": ["paused"]})
            request = asyncio.create_task(publisher.request("paused", timeout=WAIT_SECONDS))
            await asyncio.sleep(0)
            await eventually("the request is sent", lambda: publisher.pending_data_size == 0)
        self.assertEqual(json.loads((await request).data)["seq"], 1)

        with self.servers.killed(2):
            self.servers.rest("PUT", "queues/missed/capture", {"subjects": ["killed"]})
        reply = await (await self.connect(2)).request("killed", timeout=WAIT_SECONDS)
        self.assertEqual(json.loads(reply.data)["seq"], 2)


class NoLeader(CaptureTest):
    async def test_subscriber_gets_everything_while_capture_drops_and_counts_excess(self):
        self.capture("queues/video", "video")
        publisher = await self.connect()
        subscriber = await self.connect()
        subscription = await subscriber.subscribe("video")
        await synchronize(publisher, subscriber)
        payload = bytes(500_000)
        with self.servers.paused(1), self.servers.paused(2):
            for _ in range(100):
                await publisher.publish("video", payload)
                self.assertEqual((await subscription.next_msg(WAIT_SECONDS)).data, payload)
            self.assertLess(self.servers.metric("messaging_quartet_capture_pending_bytes"), 10_000_000)
            self.assertGreater(self.servers.metric(LOST), 0)

        def count_outcomes():
            return self.servers.metric("messaging_quartet_captured_messages_total") + self.servers.metric(LOST)

        await eventually("each message is counted", lambda: count_outcomes() == 100)
        acknowledgement = await publisher.jetstream(timeout=WAIT_SECONDS).publish("video", b"recovered")
        self.assertEqual(acknowledgement.stream, "video")
