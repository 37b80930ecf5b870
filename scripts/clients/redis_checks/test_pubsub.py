"""Programs that need Pub/Sub: Celery, the Socket.IO adapter, and the Pub/Sub layer of Django Channels."""

import asyncio
import json
import os
import signal
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from unittest import mock

import redis
from celery import chord, group
from channels_redis.pubsub import RedisPubSubChannelLayer
from qa.servers import wait_until

from . import celery_app
from .cluster import LOOPBACK, REDIS_PORT_OFFSET, SOURCES, TOOLS, Cluster
from .fixture import ClusterTest
from .wire import Connection

WAIT_SECONDS = 180
# Twice the size of the messages that can wait for one node.
FLOOD_MIB = 128
CELERY_WORKERS = 3
CELERY_TASKS = 1000
CHANNEL_LAYERS = 30
CONSUMERS_PER_LAYER = 30


class Recorder:
    """A subscriber that reconnects to its node, and records the numbers of each connection."""

    def __init__(self, port, token):
        self.client = redis.Redis(LOOPBACK, port, password=token, retry=None, socket_timeout=None)
        self.connections = []
        self.is_stopped = False
        self.thread = threading.Thread(target=self.run, daemon=True)
        self.thread.start()

    def run(self):
        while not self.is_stopped:
            connection = self.client.connection_pool.make_connection()
            try:
                connection.send_command("SUBSCRIBE", "app:numbers")
                connection.read_response(push_request=True)
                numbers = []
                self.connections.append(numbers)
                while not self.is_stopped:
                    if connection.can_read(0.1):
                        numbers.append(int(connection.read_response(push_request=True)[2]))
            except redis.RedisError:
                time.sleep(0.1)
            finally:
                connection.disconnect()

    def stop(self):
        self.is_stopped = True
        self.thread.join()

    def last_number(self):
        return max((numbers[-1] for numbers in self.connections if numbers), default=0)


class PubSub(ClusterTest):
    @classmethod
    def new_cluster(cls):
        cluster = Cluster()
        cluster.require_token()
        cls.app_token = cluster.new_token("app", "--role=read", "--role=write", "--prefix=app:")
        return cluster

    def ports(self):
        return [port for _, port in self.cluster.addresses]

    def test_subscriber_misses_no_acknowledged_message_without_losing_its_connection(self):
        recorders = [Recorder(port, self.app_token) for port in self.ports() for _ in range(10)]
        for recorder in recorders:
            self.addCleanup(recorder.stop)
        wait_until("all have subscribed", lambda: all(recorder.connections for recorder in recorders))
        consumers = json.loads(self.cluster.rest("GET", "node/consumers?name=app:numbers"))["consumers"]
        self.assertEqual(sum(consumer["connections"] for consumer in consumers), 10)

        # The publisher stays with a replica, which forwards to whichever node is the primary.
        replica = next(node for node in self.cluster.nodes if node != self.cluster.primary())
        acknowledged, is_done = [], threading.Event()

        def publish():
            client, number = self.connect(replica, retry=redis.retry.Retry(redis.backoff.NoBackoff(), 0)), 0
            while not is_done.wait(0.002):
                number += 1
                try:
                    client.publish("app:numbers", number)
                    acknowledged.append(number)
                except redis.RedisError:
                    time.sleep(0.1)

        def await_progress():
            target = len(acknowledged) + 500
            wait_until("more is published", lambda: len(acknowledged) > target, WAIT_SECONDS)
            number = acknowledged[target]
            wait_until("all get it", lambda: all(recorder.last_number() >= number for recorder in recorders))

        with ThreadPoolExecutor(1) as pool:
            publishing = pool.submit(publish)
            try:
                await_progress()
                self.pause_primary_until_replaced()
                await_progress()
            finally:
                is_done.set()
            publishing.result()
        for recorder in recorders:
            recorder.stop()
            self.assertGreater(len(recorder.connections), 1)
            for numbers in filter(None, recorder.connections):
                self.assertEqual(numbers, sorted(set(numbers)))
                in_between = {number for number in acknowledged if numbers[0] <= number <= numbers[-1]}
                self.assertEqual(in_between - set(numbers), set())

    def subscribe(self, node):
        connection = Connection(node.port + REDIS_PORT_OFFSET)
        self.addCleanup(connection.close)
        connection.call("auth", self.app_token)
        self.assertEqual(connection.call("subscribe", "app:flood")[0], "*")
        return connection

    def test_paused_replica_stops_neither_publisher_nor_other_subscribers(self):
        primary = self.cluster.primary()
        healthy, paused = (node for node in self.cluster.nodes if node != primary)
        subscribers = [self.subscribe(primary), self.subscribe(healthy)]
        left_behind = self.subscribe(paused)
        publisher, payload = self.connect(primary), bytes(1 << 20)
        process = self.cluster.processes[paused.name]
        process.send_signal(signal.SIGSTOP)
        try:
            for _ in range(FLOOD_MIB):
                self.assertEqual(publisher.publish("app:flood", payload), 1)
                for subscriber in subscribers:
                    self.assertEqual(subscriber.receive()[1][2][1], payload)
        finally:
            process.send_signal(signal.SIGCONT)
        # The read ends only because the node closes the connection.
        self.assertLess(len(left_behind.replies.read()), FLOOD_MIB << 20)

    def start_celery_worker(self, name):
        settings = {"SENTINEL_PORTS": " ".join(map(str, self.ports())), "TOKEN": self.app_token, "WORKER_NAME": name}
        log = self.enterContext((self.cluster.directory / f"{name}.log").open("w"))
        command = [sys.executable, "-m", celery_app.__name__]
        environment = os.environ | settings | {"C_FORCE_ROOT": "1"}
        worker = subprocess.Popen(command, env=environment, stdout=log, stderr=log, start_new_session=True)
        self.addCleanup(worker.wait)
        self.addCleanup(os.killpg, worker.pid, signal.SIGKILL)

    def check_celery(self, app, names):
        def responding():
            try:
                return sorted(name for reply in app.control.ping(timeout=2, limit=len(names)) for name in reply)
            except redis.RedisError:
                return []

        wait_until("all workers reply to a control command", lambda: responding() == names, WAIT_SECONDS)
        squares = [app.signature("square", [number]) for number in range(CELERY_TASKS)]
        results = group(squares, app=app).apply_async().get(timeout=WAIT_SECONDS)
        self.assertEqual(results, [number * number for number in range(CELERY_TASKS)])
        self.assertEqual(chord(squares[:10], app.signature("total"), app=app)().get(timeout=WAIT_SECONDS), 285)
        replies = app.control.rate_limit("total", "100/s", reply=True, limit=len(names), timeout=WAIT_SECONDS)
        self.assertEqual(sorted(name for reply in replies for name in reply if "ok" in reply[name]), names)

    def test_celery_runs_tasks_and_control_commands_through_pause_of_primary(self):
        names = [f"worker{number}@test" for number in range(CELERY_WORKERS)]
        for name in names:
            self.start_celery_worker(name)
        app = celery_app.create([str(port) for port in self.ports()], self.app_token)
        self.addCleanup(app.close)
        self.check_celery(app, names)

        # The caller subscribes to this result on the old primary, and the worker publishes it on the new one.
        gate = self.cluster.directory / "gate"
        with ThreadPoolExecutor(1) as pool:
            waiting = pool.submit(lambda: app.send_task("await_file", [str(gate)]).get(timeout=WAIT_SECONDS))
            wait_until("the task runs", gate.with_suffix(".started").exists)
            self.pause_primary_until_replaced(meanwhile=gate.touch)
            self.assertEqual(waiting.result(), "gate")
        self.check_celery(app, names)

    def run_socket_io(self, mode):
        command = ["env", f"NODE_PATH={TOOLS}/socket-io/node_modules", "node", SOURCES / "socket_io.cjs", mode]
        self.run_through_pause(*command, token=self.app_token)

    def test_socket_io_adapter_broadcasts_through_pause_of_primary(self):
        self.run_socket_io("classic")

    def test_sharded_socket_io_adapter_broadcasts_through_pause_of_primary(self):
        self.run_socket_io("sharded")

    def test_channel_layer_delivers_to_groups_on_all_nodes_through_pause_of_primary(self):
        async def check_group(layers, members, phase):
            async def receive(layer, channel, kind):
                while (message := await layer.receive(channel))["type"] != kind:
                    pass
                return message

            # A subscription takes effect, or is restored, some time after the call that asks for it.
            probing = asyncio.gather(*[receive(*member, phase) for member in members])
            while not probing.done():
                with suppress(redis.RedisError):
                    await layers[0].group_send("room", {"type": phase})
                await asyncio.wait([probing], timeout=0.5)
            for number, layer in enumerate(layers[:10]):
                message = {"type": "chat", "number": number}
                await layer.group_send("room", message)
                received = await asyncio.gather(*[receive(*member, "chat") for member in members])
                self.assertEqual(received, [message] * len(members))
            await layers[1].send(members[0][1], {"type": "direct"})
            await receive(*members[0], "direct")

        async def chat():
            # Each layer stands for one server process, and stays with one node.
            urls = [f"redis://:{self.app_token}@{LOOPBACK}:{port}" for port in self.ports()]
            layers = [
                RedisPubSubChannelLayer(hosts=[urls[number % len(urls)]], prefix="app:")
                for number in range(CHANNEL_LAYERS)
            ]
            members = [(layer, await layer.new_channel()) for layer in layers for _ in range(CONSUMERS_PER_LAYER)]
            for layer, channel in members:
                await layer.group_add("room", channel)
            await check_group(layers, members, "before")
            await asyncio.to_thread(self.pause_primary_until_replaced)
            await check_group(layers, members, "after")
            for layer in layers:
                await layer.flush()

        # The layer logs a traceback for each connection that it loses.
        self.enterContext(mock.patch("channels_redis.pubsub.logger"))
        asyncio.run(asyncio.wait_for(chat(), WAIT_SECONDS))
