"""Job queues on blocking commands: a reliable queue in redis-py, Dramatiq and Django Channels."""

import asyncio
import json
import threading
import time
import unittest
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import dramatiq
import redis
from channels_redis.core import RedisChannelLayer
from dramatiq.brokers.redis import RedisBroker
from dramatiq.results import Results
from dramatiq.results.backends import RedisBackend
from qa.servers import wait_until

from .cluster import LOOPBACK, Cluster, find_primary
from .fixture import ClusterTest

WORKERS = 500
PRODUCERS = 4
JOBS_PER_PHASE = 1000
WAIT_SECONDS = 180
RETRY_SECONDS = 0.5


class ReliableQueue:
    """Producers, and workers that keep each job in the list `active` until they have run it."""

    def __init__(self, cluster):
        self.client = find_primary(cluster.addresses, cluster.token)
        self.client.connection_pool.max_connections = 2 * WORKERS
        self.acknowledged, self.done = [], []
        self.is_stopped, self.may_produce = threading.Event(), threading.Event()
        self.threads = [threading.Thread(target=self.work, daemon=True) for _ in range(WORKERS)]
        self.threads += [threading.Thread(target=self.produce, args=(name,), daemon=True) for name in range(PRODUCERS)]
        for thread in self.threads:
            thread.start()

    def stop(self):
        self.is_stopped.set()
        for thread in self.threads:
            thread.join()
        self.client.connection_pool.disconnect()

    def produce(self, name):
        number = 0
        while not self.is_stopped.is_set():
            if not self.may_produce.wait(RETRY_SECONDS):
                continue
            number += 1
            job = f"{name}-{number}".encode()
            try:
                self.client.lpush("jobs", job)
                self.acknowledged.append(job)
            except redis.RedisError:
                time.sleep(RETRY_SECONDS)

    def work(self):
        while not self.is_stopped.is_set():
            try:
                if job := self.client.blmove("jobs", "active", 5, "RIGHT", "LEFT"):
                    self.done.append(job)
                    self.client.lrem("active", 1, job)
            except redis.RedisError:
                time.sleep(RETRY_SECONDS)

    def await_jobs(self):
        target = len(self.done) + JOBS_PER_PHASE
        wait_until("the workers run more jobs", lambda: len(self.done) >= target, WAIT_SECONDS)

    def await_idle_workers(self):
        def are_idle():
            try:
                return self.client.info("clients")["blocked_clients"] == WORKERS and self.client.llen("jobs") == 0
            except redis.RedisError:
                return False

        wait_until("all workers wait", are_idle, WAIT_SECONDS)


class Queues(ClusterTest):
    def test_reliable_queue_loses_no_acknowledged_job_while_primary_stalls(self):
        queue = ReliableQueue(self.cluster)
        self.addCleanup(queue.stop)
        queue.await_idle_workers()

        def listed_workers():
            consumers = json.loads(self.cluster.rest("GET", "node/consumers?name=jobs"))["consumers"]
            return sum(consumer["connections"] for consumer in consumers)

        wait_until("the workers are listed as consumers", lambda: listed_workers() >= WORKERS)
        queue.may_produce.set()
        queue.await_jobs()
        self.pause_primary_until_replaced(queue.await_jobs)
        queue.await_jobs()
        queue.may_produce.clear()
        queue.await_idle_workers()
        queue.stop()

        client = self.cluster.client()
        abandoned = client.lrange("active", 0, -1)
        remaining = abandoned + client.lrange("jobs", 0, -1)
        self.assertEqual(set(queue.acknowledged) - set(queue.done) - set(remaining), set())
        self.assertEqual([job for job, runs in Counter(queue.done).items() if runs > 1], [])
        print(f"{len(queue.acknowledged)} acknowledged, {len(queue.done)} run, {len(abandoned)} left in `active`")

    def test_dramatiq_returns_results(self):
        url = self.cluster.url()
        broker = RedisBroker(url=url)
        broker.add_middleware(Results(backend=RedisBackend(url=url)))

        @dramatiq.actor(broker=broker, store_results=True)
        def square(number):
            return number * number

        messages = [square.send(number) for number in range(200)]
        backend = broker.get_results_backend()
        with ThreadPoolExecutor(20) as pool:
            results = pool.map(
                lambda message: message.get_result(backend=backend, block=True, timeout=60_000), messages
            )
            wait_until("the callers wait", lambda: self.client.info("clients")["blocked_clients"] == 20)
            worker = dramatiq.Worker(broker, worker_threads=4)
            worker.start()
            self.addCleanup(worker.stop)
            self.assertEqual(list(results), [number * number for number in range(200)])

    def test_channel_layer_delivers_to_channels_and_groups(self):
        async def chat():
            # Each layer stands for one server process.
            layers = [RedisChannelLayer(hosts=[self.cluster.url()]) for _ in range(20)]
            channels = [await layer.new_channel() for layer in layers]
            members = list(zip(layers, channels, strict=True))
            for layer, channel in members:
                await layer.group_add("room", channel)
            for number in range(10):
                receiving = asyncio.gather(*[layer.receive(channel) for layer, channel in members])
                while self.client.info("clients")["blocked_clients"] < len(members):
                    await asyncio.sleep(0.01)
                message = {"type": "chat", "number": number}
                await layers[0].group_send("room", message)
                self.assertEqual(await receiving, [message] * len(members))
            await layers[0].send("tasks", {"type": "task"})
            self.assertEqual(await layers[1].receive("tasks"), {"type": "task"})
            for layer in layers:
                await layer.flush()

        asyncio.run(asyncio.wait_for(chat(), WAIT_SECONDS))


class SpanCollector(BaseHTTPRequestHandler):
    """Receives OTLP as JSON, and appends the name of each span to `server.names`."""

    def do_POST(self):
        export = json.loads(self.rfile.read(int(self.headers["content-length"])))
        for resource in export.get("resourceSpans", []):
            for scope in resource["scopeSpans"]:
                self.server.names.extend(span["name"] for span in scope["spans"])
        self.send_response(200)
        self.send_header("content-length", "0")
        self.end_headers()

    def log_message(self, *_arguments):
        """Keeps the requests out of the test's output."""


class Spans(unittest.TestCase):
    def test_delivery_and_failure_have_spans_and_timeout_has_none(self):
        collector = ThreadingHTTPServer((LOOPBACK, 0), SpanCollector)
        collector.names = []
        threading.Thread(target=collector.serve_forever, daemon=True).start()
        self.addCleanup(collector.server_close)
        self.addCleanup(collector.shutdown)
        endpoint = f"http://{LOOPBACK}:{collector.server_port}"
        cluster = Cluster([LOOPBACK], f'telemetry = {{ otlp_endpoint = "{endpoint}", otlp_protocol = "http/json" }}')
        self.addCleanup(cluster.close)
        cluster.start()
        client = cluster.client()

        self.assertIsNone(client.brpop("jobs", 0.01))
        client.rpush("jobs", "job")
        self.assertRaises(redis.ResponseError, client.bzpopmin, "jobs", 1)
        self.assertEqual(client.blpop("jobs", 1), (b"jobs", b"job"))
        with client.pubsub() as subscriber:
            subscriber.subscribe("news")
            subscriber.get_message(timeout=WAIT_SECONDS)
            self.assertEqual(client.publish("news", "message"), 1)
        self.assertFalse(client.xread({"events": "$"}, block=10))
        client.xadd("events", {"type": "test"})
        self.assertTrue(client.xread({"events": "0"}, block=1000))
        expected = {"bzpopmin", "blpop", "subscribe", "publish", "xadd", "xread"}
        wait_until("the spans are exported", lambda: expected <= set(collector.names))
        self.assertNotIn("brpop", collector.names)
        self.assertEqual(collector.names.count("xread"), 1)
