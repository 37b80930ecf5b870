"""The Java client, its command-line tools and Kafka Streams."""

from .cluster import SOURCES, TOOLS
from .fixture import ClusterTest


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

    def test_unsupported_features_fail(self):
        consume = "--topic t --timeout-ms 60000 --command-property group.protocol=consumer"
        self.assertIn("group.protocol=classic", self.failure("consumer.ConsoleConsumer", consume))
        produce = "--topic t --num-records 1 --record-size 1 --throughput -1 --transactional-id t"
        self.assertIn("does not support transactions", self.failure("ProducerPerformance", produce))

    def failure(self, name, arguments):
        """Returns the messages of a tool, whose exit status does not always show an error."""
        command = f'java -cp "{TOOLS}/java/*" org.apache.kafka.tools.{name} --bootstrap-server {self.cluster.bootstrap}'
        return self.cluster.run("sh", "-c", f"{command} {arguments} 2>&1 || true")
