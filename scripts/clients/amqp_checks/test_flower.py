"""Flower, which reads the lengths of Celery's queues from the management API."""

import http.client
import json
import re
import socket
from contextlib import closing, suppress

from qa.servers import wait_until

from .fixture import WAIT_SECONDS, ClusterTest, Program
from .servers import LOOPBACK, SOURCES, TOOLS

PYTHON = TOOLS / "flower/bin/python3"


def free_port():
    with socket.create_server((LOOPBACK, 0)) as listener:
        return listener.getsockname()[1]


def read_page(port, path):
    with closing(http.client.HTTPConnection(LOOPBACK, port, timeout=WAIT_SECONDS)) as connection:
        connection.request("GET", path)
        return connection.getresponse().read().decode()


class Defaults(ClusterTest):
    virtual_host = ""
    token = None

    def parameters(self, index=0, password=None):
        parameters = super().parameters(index, password)
        parameters.virtual_host = self.virtual_host or "/"
        return parameters

    def flower(self, port):
        """Starts Flower, which logs in to the management API with the credentials of its broker URL."""
        url = f"{self.servers.url(1, self.servers.tokens.get(self.token))}/{self.virtual_host}"
        api = f"{'https' if self.secure else 'http'}://{LOOPBACK}:{self.servers.nodes[2].port()}/api/"
        variables = [f"PYTHONPATH={SOURCES}", f"CHECK_URL={url}", "CHECK_QUORUM_QUEUE=", "FLOWER_UNAUTHENTICATED_API=1"]
        options = [f"--address={LOOPBACK}", f"--port={port}", f"--broker_api={api}"]
        command = ["env", *variables, PYTHON, "-m", "celery", "--app=celery_app", "flower", *options]
        return Program(command, self.servers)

    def await_lengths(self, port, expected):
        def has_lengths():
            with suppress(ConnectionError):
                queues = json.loads(read_page(port, "/api/queues/length"))["active_queues"]
                fields = ("name", "messages", "messages_unacknowledged", "messages_ready", "consumers")
                return [[queue[field] for field in fields] for queue in queues] == [["celery", *expected]]
            return False

        wait_until(f"Flower reports {expected}", has_lengths, WAIT_SECONDS)

    def test_queue_lengths_are_shown_through_killed_broker(self):
        channel = self.confirming_channel(1)
        channel.queue_declare("celery", durable=True)
        for _ in range(5):
            channel.basic_publish("", "celery", b"task")
        channel.basic_qos(prefetch_count=2)
        deliveries = self.subscribe(channel, "celery")
        self.poll_until("the consumer holds 2 tasks", lambda: len(deliveries) == 2, channel)
        port = free_port()
        with self.flower(port):
            self.await_lengths(port, [5, 2, 3, 1])
            cells = re.findall(r"<td[^>]*>\s*(\w+)\s*</td>", read_page(port, "/broker"))
            self.assertEqual(cells[:5], ["celery", "5", "2", "3", "1"])
            channel.close()
            with self.servers.killed(0):
                self.await_lengths(port, [5, 0, 5, 0])


class VirtualHostTokensAndTls(Defaults):
    secure = True
    virtual_host = "app"
    token = "limited"
