import signal
import subprocess
import unittest
from contextlib import suppress

import redis
from qa.servers import request, wait_until

from .cluster import Cluster, accepts_writes

REDIS_PORT = 29280


class ClusterTest(unittest.TestCase):
    """Tests that share three nodes with tokens. Each starts without keys."""

    @classmethod
    def new_cluster(cls):
        cluster = Cluster()
        cluster.require_token()
        return cluster

    @classmethod
    def setUpClass(cls):
        cls.cluster = cls.new_cluster()
        cls.addClassCleanup(cls.cluster.close)
        cls.cluster.start()

    def setUp(self):
        self.await_members()
        self.client = self.cluster.client()
        self.client.flushall()

    def connect(self, node=None, **options):
        client = redis.Redis.from_url(self.cluster.url(node), socket_timeout=60, **options)
        self.addCleanup(client.close)
        return client

    def await_members(self):
        """Waits until every node is ready, and knows the others as running."""
        for node in self.cluster.nodes:
            wait_until("the node is ready", lambda node=node: request(node.port, "GET", "/readyz").status == 200)

            def knows_others(node=node):
                try:
                    with redis.Redis.from_url(self.cluster.url(node), protocol=2) as client:
                        others = client.execute_command("SENTINEL", "sentinels", "main")
                except redis.ConnectionError:
                    # A former primary closes its connections when it steps down.
                    return False
                return sum(b"sentinel" in other for other in others) == len(self.cluster.nodes) - 1

            wait_until("the node knows the others", knows_others)

    def pause_primary_until_replaced(self, meanwhile=lambda: None):
        """Pauses the primary until another node accepts writes, and calls `meanwhile` before it resumes."""
        old = self.cluster.primary()
        others = [self.connect(node) for node in self.cluster.nodes if node != old]
        process = self.cluster.processes[old.name]
        process.send_signal(signal.SIGSTOP)
        try:
            wait_until("another node is the primary", lambda: any(map(accepts_writes, others)))
            meanwhile()
        finally:
            process.send_signal(signal.SIGCONT)

        def is_replica():
            # The node closes its connections when it steps down.
            with suppress(redis.ConnectionError):
                return self.connect(old).info("replication").get("master_link_status") == "up"
            return False

        wait_until("the former primary follows the new one", is_replica)
        self.await_members()

    def run_through_pause(self, *command, token=None, stays_paused=False):
        """Like `run_through_failover`, but the primary is paused until it is replaced, or until the program ends."""
        ports = [str(port) for _, port in self.cluster.addresses]
        arguments = [*command, self.cluster.url(), token or self.cluster.token, *ports]
        with subprocess.Popen(arguments, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
            try:
                self.assertEqual(process.stdout.readline(), "ready\n")

                def finish():
                    self.assertEqual(process.communicate("\n", 300)[0], "done\n")

                if stays_paused:
                    self.pause_primary_until_replaced(finish)
                else:
                    self.pause_primary_until_replaced()
                    finish()
            finally:
                process.kill()

    def run_through_failover(self, *command):
        """Runs a program that prints a line, and then waits for one while the primary is killed."""
        primary, ports = self.cluster.primary(), [str(port) for _, port in self.cluster.addresses]
        arguments = [*command, self.cluster.url(primary), self.cluster.token, *ports]
        with subprocess.Popen(arguments, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
            self.addCleanup(process.kill)
            self.assertEqual(process.stdout.readline(), "ready\n")
            self.cluster.kill(primary.name)
            self.addCleanup(self.cluster.start, primary)
            try:
                self.assertEqual(process.communicate("\n", 120)[0], "done\n")
            finally:
                process.kill()
