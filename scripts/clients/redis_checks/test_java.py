"""Lettuce and Redisson, through Sentinel."""

import subprocess

from qa.servers import wait_until

from .cluster import SOURCES, TOOLS
from .fixture import ClusterTest

JAVA = ["java", "-XX:TieredStopAtLevel=1", "-Dorg.slf4j.simpleLogger.defaultLogLevel=error", "-cp", f"{TOOLS}/java/*"]
PROGRAM = [*JAVA, SOURCES / "java/SentinelClients.java"]


class Java(ClusterTest):
    def test_lettuce_survives_loss_of_primary(self):
        self.run_through_failover(*PROGRAM, "lettuce")

    def test_redisson_survives_loss_of_primary(self):
        self.run_through_failover(*PROGRAM, "redisson")

    def test_redisson_locks_wake_waiters_and_outlast_pause_of_primary(self):
        self.run_through_pause(*JAVA, SOURCES / "java/RedissonLocks.java")

    def test_both_clients_follow_sentinel_failover(self):
        old = self.cluster.primary()
        ports = [str(port) for _, port in self.cluster.addresses]
        processes = []
        for client in ("lettuce", "redisson"):
            command = [*PROGRAM, client, self.cluster.url(old), self.cluster.token, *ports]
            process = self.enterContext(
                subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
            )
            self.addCleanup(process.kill)
            self.assertEqual(process.stdout.readline(), "ready\n")
            processes.append(process)
        replica = next(node for node in self.cluster.nodes if node != old)
        self.assertTrue(self.connect(replica).execute_command("SENTINEL", "FAILOVER", "main"))
        wait_until("another node is the primary", lambda: self.cluster.primary() != old)
        for process in processes:
            self.assertEqual(process.communicate("\n", 120)[0], "done\n")
