"""A rolling upgrade from the release whose programs are in `OTHER_VERSION_BIN`."""

import os
from dataclasses import replace
from unittest import mock

import pika
from pika.exceptions import AMQPError
from qa.compatibility.workloads.common import raft_cluster
from qa.servers import request, start, succeed, wait_until, wait_until_ready

from .fixture import ClusterTest
from .servers import LOOPBACK, Servers

FIRST_AMQP_PORT = 29650
NEW_FEATURES = [
    ("PUT", "/v1/exchanges/orders", {"type": "topic"}),
    ("POST", "/v1/exchanges/amq.direct/bindings", {"destination": "jobs", "routing_key": "job"}),
    ("PUT", "/v1/queues/w1%40host", {"options": {}}),
    ("PUT", "/v1/queues/limited", {"options": {"length_limit": {"messages": 5}}}),
    ("PUT", "/v1/topics/events/subscriptions/relay", {"forward": {"exchange": "amq.direct", "routing_key": "job"}}),
]


class MixedBrokers(Servers):
    """Three brokers, of which those in `old` start with the other release."""

    def __init__(self):
        super().__init__(3, secure=False)
        self.nodes = raft_cluster("broker")
        self.addresses = [(LOOPBACK, FIRST_AMQP_PORT + index) for index in range(self.size)]
        self.old = {0, 1, 2}

    def spawn(self, index):
        node = self.nodes[index]
        if index in self.old:
            with mock.patch.dict(os.environ, PATH=os.environ["OTHER_VERSION_BIN"]):
                self.processes[index] = start(node, self.directory)
        else:
            listener = f'[amqp]\nlisten = ["{LOOPBACK}:{FIRST_AMQP_PORT + index}"]\n'
            self.processes[index] = start(replace(node, settings=node.settings + listener), self.directory)

    def start(self):
        for index in range(self.size):
            self.spawn(index)
        for index, node in enumerate(self.nodes):
            wait_until_ready(node, self.processes[index], self.directory)

    def restart(self, index):
        self.spawn(index)
        wait_until_ready(self.nodes[index], self.processes[index], self.directory)

    def leader(self, queue):
        name = request(self.nodes[0].port, "GET", f"/v1/queues/{queue}").json()["placement"].get("leader")
        return [node.name for node in self.nodes].index(name)


class Upgrade(ClusterTest):
    @classmethod
    def new_servers(cls):
        return MixedBrokers()

    def setUp(self):
        self.port = self.servers.nodes[0].port
        self.sent = []

    def send(self):
        body = b"%d" % len(self.sent)
        headers = {"idempotency-key": body.decode(), "content-type": "text/plain"}
        path = "/v1/queues/jobs/messages"
        wait_until("a message is sent", lambda: request(self.port, "POST", path, body, headers).status < 300)
        self.sent.append(body)

    def roll(self, *indexes, old):
        for index in indexes:
            self.servers.kill(index)
            (self.servers.old.add if old else self.servers.old.discard)(index)
            self.servers.restart(index)
            self.send()

    def assert_new_features_wait_for_last_broker(self):
        for method, path, body in NEW_FEATURES:
            response = request(self.port, method, path, body)
            self.assertEqual(response.status, 409, f"{path}: {response.body}")
            self.assertIn("upgrade", response.json()["detail"])
        for use in [
            lambda channel: channel.exchange_declare("orders"),
            lambda channel: channel.queue_declare("", exclusive=True),
            lambda channel: channel.queue_bind("jobs", "amq.direct", "job"),
        ]:
            with self.assertRaisesRegex(AMQPError, "upgrade"):
                use(self.channel())

    def test_new_features_wait_for_last_broker_and_rollback_keeps_messages(self):
        succeed(self.port, "PUT", "/v1/queues/jobs", {})
        succeed(self.port, "PUT", "/v1/topics/events", {})
        self.send()

        self.roll(0, 1, old=False)
        self.assert_new_features_wait_for_last_broker()
        self.roll(0, 1, old=True)

        self.roll(0, 1, 2, old=False)
        for method, path, body in NEW_FEATURES:
            wait_until(f"{path} is accepted", lambda call=(method, path, body): request(self.port, *call).status < 300)
        channel = self.confirming_channel(2)
        channel.basic_publish("amq.direct", "job", b"amqp", pika.BasicProperties(headers={"n": 1}), mandatory=True)
        succeed(self.port, "POST", "/v1/topics/events/messages", b"forwarded")
        expected = [*self.sent, b"amqp", b"forwarded"]
        self.assertEqual(self.bodies(self.channel(1), "jobs", len(expected)), expected)
