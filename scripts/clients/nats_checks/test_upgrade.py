"""A rolling upgrade from the release whose programs are in `OTHER_VERSION_BIN`."""

import json
import os
import subprocess
import tempfile
import unittest
from dataclasses import replace
from pathlib import Path
from unittest import mock

from qa.compatibility.protocols import nats
from qa.compatibility.workloads.common import raft_cluster
from qa.servers import request, start, succeed, wait_until, wait_until_ready

FIRST_NATS_PORT = 29750
CAPTURE = ("PUT", "/v1/queues/jobs/capture", {"subjects": ["jobs.>"]})


class Upgrade(unittest.TestCase):
    def setUp(self):
        self.directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.nodes = raft_cluster("broker")
        self.port = self.nodes[0].port
        self.processes: dict[int, subprocess.Popen] = {}
        self.addCleanup(lambda: [self.kill(index) for index in self.processes])
        for index in range(len(self.nodes)):
            self.spawn(index, old=True)
        for index, node in enumerate(self.nodes):
            wait_until_ready(node, self.processes[index], self.directory)

    def spawn(self, index, old):
        node = self.nodes[index]
        if old:
            with mock.patch.dict(os.environ, PATH=os.environ["OTHER_VERSION_BIN"]):
                self.processes[index] = start(node, self.directory)
        else:
            listener = f'[nats]\nlisten = ["127.0.0.1:{FIRST_NATS_PORT + index}"]\n'
            self.processes[index] = start(replace(node, settings=node.settings + listener), self.directory)

    def kill(self, index):
        self.processes[index].kill()
        self.processes[index].wait()

    def roll(self, *indexes, old):
        for index in indexes:
            self.kill(index)
            self.spawn(index, old)
            wait_until_ready(self.nodes[index], self.processes[index], self.directory)

    def assert_live_messages_cross_brokers(self):
        with nats.connect(FIRST_NATS_PORT) as publisher, nats.connect(FIRST_NATS_PORT + 1) as subscriber:
            subscriber.subscribe("jobs.new", 1)

            def is_delivered():
                publisher.publish("jobs.new", b"live")
                return bool(subscriber.flush())

            wait_until("the upgraded brokers are linked", is_delivered)

    def test_capture_waits_for_last_broker_and_rollback_works_before(self):
        succeed(self.port, "PUT", "/v1/queues/jobs", {})
        self.roll(0, 1, old=False)
        self.assert_live_messages_cross_brokers()
        wait_until("the catalog has a leader", lambda: request(self.port, *CAPTURE).status != 503)
        rejection = request(self.port, *CAPTURE)
        self.assertEqual(rejection.status, 409)
        self.assertIn(self.nodes[2].name, rejection.json()["detail"])
        self.roll(0, 1, old=True)

        self.roll(0, 1, 2, old=False)
        wait_until("the capture is accepted", lambda: request(self.port, *CAPTURE).status < 300)
        for index in range(len(self.nodes)):
            with nats.connect(FIRST_NATS_PORT + index) as publisher:
                reply = publisher.request("jobs.new", b"stored")
            self.assertEqual(json.loads(reply.payload), {"stream": "jobs", "seq": index + 1})
