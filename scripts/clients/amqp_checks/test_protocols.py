"""pika with curl, boto3 and librdkafka on the same queues and topics."""

import base64
import json
import os
import subprocess
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from queue import Queue
from threading import Thread

import boto3
import pika
from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition
from qa.examples import collector
from qa.servers import wait_until

from .fixture import WAIT_SECONDS, ClusterTest
from .servers import LOOPBACK, Brokers


class QuietCollector(collector.Handler):
    def log_message(self, *_arguments):
        """Omits the access log."""


def traced_protocols(trace_id):
    spans = [batch["scopeSpans"][0]["spans"][0] for batch in list(collector.traces[trace_id])]
    attributes = [attribute for span in spans for attribute in span.get("attributes", [])]
    return {attribute["value"]["stringValue"] for attribute in attributes if attribute["key"] == "quartet.protocol"}


class Protocols(ClusterTest):
    @classmethod
    def new_servers(cls):
        server = cls.enterClassContext(ThreadingHTTPServer((LOOPBACK, 0), QuietCollector))
        Thread(target=server.serve_forever, daemon=True).start()
        cls.addClassCleanup(server.shutdown)
        telemetry = {"otlp_endpoint": f"http://{LOOPBACK}:{server.server_port}", "otlp_protocol": "http/json"}
        return Brokers(node={"listeners": ["amqp.listen", "kafka.listen"], "settings": {"telemetry": telemetry}})

    def setUp(self):
        self.endpoint = f"http://{LOOPBACK}:{self.servers.nodes[2].port()}"
        credentials = {"aws_access_key_id": "any", "aws_secret_access_key": "any"}
        self.sqs = boto3.client("sqs", endpoint_url=self.endpoint, region_name="us-east-1", **credentials)
        self.kafka = {"bootstrap.servers": self.servers.nodes[1].addresses["kafka.listen"], "log_level": 2}

    def curl(self, path, *options):
        command = ["curl", "--silent", "--show-error", "--fail-with-body", "--noproxy", "*", *options]
        return json.loads(subprocess.check_output([*command, f"{self.endpoint}/v1/{path}"]))

    def receive_with_sqs(self, queue):
        url = self.sqs.get_queue_url(QueueName=queue)["QueueUrl"]
        options = {"WaitTimeSeconds": 20, "MessageAttributeNames": ["All", "traceparent"]}
        (message,) = self.sqs.receive_message(QueueUrl=url, **options)["Messages"]
        self.sqs.delete_message(QueueUrl=url, ReceiptHandle=message["ReceiptHandle"])
        return message

    def consume_with_kafka(self, topic):
        consumer = Consumer(self.kafka | {"group.id": topic})
        self.addCleanup(consumer.close)
        consumer.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])
        record = consumer.poll(WAIT_SECONDS)
        self.assertIsNone(record.error())
        return record

    def webhook(self):
        """Returns the URL of a new endpoint, and the queue that gets the headers of its requests."""
        requests = Queue()

        class Endpoint(BaseHTTPRequestHandler):
            def do_POST(self):
                self.rfile.read(int(self.headers.get("content-length", 0)))
                requests.put(self.headers)
                self.send_response(204)
                self.end_headers()

            def log_message(self, *_arguments):
                """Omits the access log."""

        server = self.enterContext(ThreadingHTTPServer((LOOPBACK, 0), Endpoint))
        Thread(target=server.serve_forever, daemon=True).start()
        self.addCleanup(server.shutdown)
        return f"http://{LOOPBACK}:{server.server_port}/", requests

    def test_rest_reads_amqp_message_from_queue_with_wide_name(self):
        channel = self.confirming_channel()
        channel.queue_declare("w1@host/results")
        properties = pika.BasicProperties(content_type="application/json", headers={"tenant": "acme", "attempt": 2})
        channel.basic_publish("", "w1@host/results", b'{"sum":3}', properties)
        (message,) = self.curl("queues/w1%40host%2Fresults/receive", "--data", '{"wait_seconds":20}')["messages"]
        self.assertEqual((message["data"], message["attributes"]["tenant"]), ({"sum": 3}, "acme"))

    def test_amqp_reads_sqs_message(self):
        url = self.sqs.create_queue(QueueName="from-sqs")["QueueUrl"]
        attributes = {"tenant": {"DataType": "String", "StringValue": "acme"}}
        self.sqs.send_message(QueueUrl=url, MessageBody="text", MessageAttributes=attributes)
        ((method, properties, body),) = self.receive(self.channel(), "from-sqs")
        self.assertEqual((method.routing_key, properties.headers["tenant"], body), ("from-sqs", "acme", b"text"))

    def test_message_passes_four_protocols_in_one_trace(self):
        channel = self.confirming_channel()
        channel.exchange_declare("steps", durable=True)
        for queue in ("placed", "billed", "shipped"):
            channel.queue_declare(queue, durable=True)
            channel.queue_bind(queue, "steps", queue)
        for topic in ("checked", "invoices"):
            self.servers.rest("PUT", f"topics/{topic}", {})
        binding = {"destination_type": "topic", "destination": "checked", "routing_key": "checked"}
        self.servers.rest("POST", "exchanges/steps/bindings", binding)
        self.servers.rest("PUT", "topics/invoices/subscriptions/to-amqp", {"forward": {"exchange": "steps"}})
        trace_id = os.urandom(16).hex()

        def relay(queue, routing_key):
            ((_, properties, body),) = self.receive(channel, queue)
            self.assertIn(trace_id, properties.headers["traceparent"])
            channel.basic_publish("steps", routing_key, body, properties, mandatory=True)

        headers = ["-H", f"traceparent: 00-{trace_id}-{'1' * 16}-01", "-H", "content-type: text/plain"]
        self.curl("exchanges/steps/messages?routing_key=placed", *headers, "-H", "x-attr-tenant: acme", "-d", "order")
        relay("placed", "checked")
        record = self.consume_with_kafka("checked")
        carried = [(name, value) for name, value in record.headers() if name in ("traceparent", "tenant")]
        producer = Producer(self.kafka)
        producer.produce("invoices", record.value(), key="billed", headers=carried)
        self.assertEqual(producer.flush(WAIT_SECONDS), 0)
        relay("billed", "shipped")
        message = self.receive_with_sqs("shipped")

        self.assertEqual((message["Body"], message["MessageAttributes"]["tenant"]["StringValue"]), ("order", "acme"))
        self.assertIn(trace_id, message["MessageAttributes"]["traceparent"]["StringValue"])
        wait_until("the trace has spans of both listeners", lambda: traced_protocols(trace_id) >= {"amqp", "kafka"})

    def test_every_api_delivers_empty_body_with_large_headers(self):
        channel = self.confirming_channel()
        channel.exchange_declare("failures", "fanout")
        for queue in ("for-rest", "for-sqs", "for-amqp"):
            channel.queue_declare(queue)
            channel.queue_bind(queue, "failures")
        self.servers.rest("PUT", "topics/failures", {})
        self.servers.rest(
            "POST", "exchanges/failures/bindings", {"destination_type": "topic", "destination": "failures"}
        )
        webhooks = []
        for name in ("raw", "cloudevents-binary"):
            url, requests = self.webhook()
            self.servers.rest("PUT", f"topics/failures/subscriptions/{name}", {"push": {"url": url, "format": name}})
            webhooks.append(requests)
        headers = {"stacktrace": "\tat com.example.Shop\r\n" * 4_500, "tenant": "acme", "attempt": 2}
        headers |= {f"note{number}": "v" * 100 for number in range(100)}
        channel.basic_publish("failures", "line\r\nbreak", b"", pika.BasicProperties(headers=headers))

        ((method, properties, body),) = self.receive(channel, "for-amqp")
        self.assertEqual((method.routing_key, properties.headers, body), ("line\r\nbreak", headers, b""))
        (received,) = self.curl("queues/for-rest/receive", "--data", '{"wait_seconds":20}')["messages"]
        stream = ["curl", "-sN", "--noproxy", "*", "-H", "accept: text/event-stream", "--max-time", str(WAIT_SECONDS)]
        events = subprocess.check_output(
            [*stream, f"{self.endpoint}/v1/topics/failures/messages?limit=1&from=earliest"]
        )
        streamed = next(json.loads(line[5:]) for line in events.splitlines() if line.startswith(b"data:"))
        for message in (received, streamed):
            attributes = message["attributes"]
            self.assertEqual((message["data"], attributes["tenant"], attributes["attempt"]), ("", "acme", "2"))
        message = self.receive_with_sqs("for-sqs")
        self.assertEqual((message["Body"], message["MessageAttributes"]["tenant"]["StringValue"]), ("", "acme"))
        self.assertNotIn("quartet.amqp", message["MessageAttributes"])
        record = self.consume_with_kafka("failures")
        self.assertEqual((record.value(), dict(record.headers())["tenant"]), (b"", b"acme"))
        for requests, tenant in zip(webhooks, ("x-attr-tenant", "ce-tenant"), strict=True):
            request = requests.get(timeout=WAIT_SECONDS)
            self.assertEqual(request[tenant], "acme")
            self.assertLess(len(str(request)), 8_192)

    def test_every_api_delivers_largest_body(self):
        channel = self.confirming_channel()
        channel.exchange_declare("scans", "fanout")
        for queue in ("scans-rest", "scans-sqs"):
            channel.queue_declare(queue)
            channel.queue_bind(queue, "scans")
        self.servers.rest("PUT", "topics/scans", {})
        self.servers.rest("POST", "exchanges/scans/bindings", {"destination_type": "topic", "destination": "scans"})
        url, requests = self.webhook()
        self.servers.rest("PUT", "topics/scans/subscriptions/hook", {"push": {"url": url, "format": "raw"}})
        self.servers.rest("PUT", "topics/scans/subscriptions/pulled", {})
        body = os.urandom(10 << 20)
        encoded = base64.b64encode(body).decode()
        channel.basic_publish("scans", "", body)

        (received,) = self.curl("queues/scans-rest/receive", "--data", '{"wait_seconds":20}')["messages"]
        (pulled,) = self.curl("topics/scans/subscriptions/pulled/pull", "--data", '{"wait_seconds":20}')["messages"]
        stream = ["curl", "-sN", "--noproxy", "*", "-H", "accept: text/event-stream", "--max-time", str(WAIT_SECONDS)]
        events = subprocess.check_output([*stream, f"{self.endpoint}/v1/topics/scans/messages?limit=1&from=earliest"])
        streamed = next(json.loads(line[5:]) for line in events.splitlines() if line.startswith(b"data:"))
        # assertEqual would print the bodies.
        for message in (received, pulled, streamed):
            self.assertTrue(message["data_base64"] == encoded)
        self.assertTrue(self.receive_with_sqs("scans-sqs")["Body"] == encoded)
        self.assertTrue(self.consume_with_kafka("scans").value() == body)
        self.assertEqual(requests.get(timeout=WAIT_SECONDS)["content-length"], str(len(body)))

    def test_forged_attributes_do_not_break_amqp_consumer(self):
        channel = self.channel()
        channel.queue_declare("forged")
        for value in ("!", "IAD/////", "9" * 300):
            names = ("quartet.amqp", "amqp.priority", "amqp.type", "amqp.routing-key", "reply-to")
            options = [option for name in names for option in ("-H", f"x-attr-{name}: {value}")]
            self.curl("queues/forged/messages", *options, "-d", "body")
        self.assertEqual(self.bodies(channel, "forged", 3), [b"body"] * 3)

    def test_rest_worker_replies_directly_to_amqp_client(self):
        channel = self.confirming_channel()
        channel.queue_declare("questions")
        replies = self.subscribe(channel, "amq.rabbitmq.reply-to", auto_ack=True)
        properties = pika.BasicProperties(reply_to="amq.rabbitmq.reply-to", correlation_id="7")
        channel.basic_publish("", "questions", b"sum", properties)
        (request,) = self.curl("queues/questions/receive", "--data", '{"wait_seconds":20}')["messages"]
        self.servers.rest("POST", "queues/questions/replies", {"ack_id": request["ack_id"], "data": 3}, index=2)
        self.poll_until("the reply arrives", lambda: replies, channel)
        self.assertEqual([(properties.correlation_id, body) for _, properties, body in replies], [("7", b"3")])

    def test_amqp_worker_replies_to_rest_client(self):
        channel = self.confirming_channel()
        channel.queue_declare("sums")
        with ThreadPoolExecutor() as pool:
            response = pool.submit(self.curl, "queues/sums/requests?wait_seconds=20", "-d", "1+2")
            ((_, request, _),) = self.receive(channel, "sums")
            properties = pika.BasicProperties(content_type="application/json", correlation_id=request.correlation_id)
            channel.basic_publish("", request.reply_to, b"3", properties, mandatory=True)
        self.assertEqual(response.result()["reply"]["data"], 3)
