"""The Java client, its command-line tools and Kafka Streams."""

import signal
import subprocess

from qa.servers import request, wait_until

from .cluster import JAVA, SOURCES, TOOLS
from .fixture import ClusterTest
from .scram_fixture import MECHANISMS, USER, ScramTest


class Java(ClusterTest):
    def java(self, *arguments, stdin=""):
        return self.cluster.run("java", "-XX:TieredStopAtLevel=1", "-cp", f"{TOOLS}/java/*", *arguments, stdin=stdin)

    def tool(self, name, arguments, stdin=""):
        server = ["--bootstrap-server", self.cluster.bootstrap]
        return self.java(f"org.apache.kafka.tools.{name}", *server, *arguments.split(), stdin=stdin)

    def test_command_line_tools(self):
        self.tool("TopicCommand", "--create --topic Lines --partitions 3 --replication-factor 3")
        self.tool(
            "ConfigCommand", "--entity-type topics --entity-name Lines --alter --add-config retention.ms=86400000"
        )
        described = self.tool("TopicCommand", "--describe")
        self.assertRegex(described, r"Lines.*PartitionCount: 3.*ReplicationFactor: 3.*retention.ms=86400000")
        for codec in ("gzip", "snappy", "lz4", "zstd"):
            self.tool("ConsoleProducer", f"--topic Lines --compression-codec {codec}", f"{codec}\n")
        lines = self.tool("consumer.ConsoleConsumer", "--topic Lines --group tools --from-beginning --max-messages 4")
        self.assertEqual({"gzip", "snappy", "lz4", "zstd"} - set(lines.split()), set())
        self.assert_group_has_consumed("tools", 4)

        groups = "consumer.group.ConsumerGroupCommand"
        self.assertIn("tools", self.tool(groups, "--list"))
        self.tool(groups, "--group tools --reset-offsets --topic Lines --to-earliest --execute")
        self.assertRegex(self.tool(groups, "--group tools --describe"), r"tools +Lines +\d +0 +([1-4]) +\1")
        self.assertIn("successful", self.tool(groups, "--group tools --delete"))
        self.tool("TopicCommand", "--delete --topic Lines")
        self.assertNotIn("Lines", self.tool("TopicCommand", "--list"))

    def test_streams_counts_words_and_restores_its_store(self):
        self.create("text", 3)
        for expected in ("{a=200, b=100}", "{a=400, b=200}"):
            self.produce("text", [{"key": str(number), "value": "a b a"} for number in range(100)])
            self.assertIn(expected, self.java(SOURCES / "java/WordCount.java", self.cluster.bootstrap, expected))


class StalledLeader(ClusterTest):
    def test_second_batch_at_new_leader_does_not_overtake_first(self):
        self.create("orders", 4)
        wait_until("every partition has its preferred leader", self.has_preferred_leaders)
        partitions = self.partitions()
        leaders = [partition["leader"] for partition in partitions]
        leader = max(leaders, key=leaders.count)
        tested = next(partition["partition"] for partition in partitions if partition["leader"] == leader)
        others = [node for node in self.cluster.nodes if node.name != leader]

        command = [*JAVA, SOURCES / "java/StalledLeader.java"]
        arguments = [self.cluster.bootstrap, "orders", str(tested)]
        with subprocess.Popen(command + arguments, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as java:
            try:
                self.assertEqual(java.stdout.readline(), f"connected to {self.address_of(leader)}\n")
                self.cluster.processes[leader].send_signal(signal.SIGSTOP)
                print(file=java.stdin, flush=True)
                self.assertEqual(java.stdout.readline(), "sent\n")
                wait_until("the new leader rejects the second batch", lambda: any(map(self.has_rejected, others)))
                self.cluster.processes[leader].send_signal(signal.SIGCONT)
                self.assertEqual(java.stdout.readline(), "offsets 0 1\n")
            finally:
                java.kill()
        stored = self.cluster.rest("GET", f"topics/orders/messages?partition={tested}&from=earliest")["messages"]
        self.assertEqual([message["data"] for message in stored], ["first", "second"])

    def partitions(self):
        return [group for group in self.cluster.rest("GET", "cluster/groups")["groups"] if group.get("topic")]

    def has_preferred_leaders(self):
        return all(partition.get("leader") == partition["preferred"] for partition in self.partitions())

    def address_of(self, name):
        return self.cluster.addresses[[node.name for node in self.cluster.nodes].index(name)]

    def has_rejected(self, node):
        return b'error="OutOfOrderSequenceNumber"' in request(node.port, "GET", "/metrics").body


class Scram(ScramTest):
    def test_tool_logs_in_and_lists_users(self):
        module = "org.apache.kafka.common.security.scram.ScramLoginModule"
        for mechanism in MECHANISMS:
            (self.cluster.directory / "client.properties").write_text(
                f"security.protocol=SASL_PLAINTEXT\nsasl.mechanism={mechanism}\n"
                f'sasl.jaas.config={module} required username="{USER}" password="{self.token}";\n'
            )
            arguments = "--command-config client.properties --describe --entity-type users --entity-name app"
            server = ("--bootstrap-server", self.cluster.bootstrap)
            listed = self.cluster.run(*JAVA, "org.apache.kafka.tools.ConfigCommand", *server, *arguments.split())
            self.assertIn("SCRAM-SHA-256=iterations=4096, SCRAM-SHA-512=iterations=4096", listed)
