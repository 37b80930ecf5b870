"""Kafka's tools for brokers, replicas and leaders, and the log line for a request that the broker cannot serve."""

import json
import socket
import struct
import subprocess

from qa.servers import TIMEOUT_SECONDS, wait_until

from .cluster import JAVA
from .fixture import ClusterTest

SHARE_FETCH = 78


class Tools(ClusterTest):
    def tool(self, name, *arguments, command=None):
        """Returns the output and the errors, because the exit status of a tool does not always show an error."""
        server = ["--bootstrap-server", self.cluster.bootstrap]
        words = [*JAVA, f"org.apache.kafka.tools.{name}", *filter(None, [command]), *server, *arguments]
        return subprocess.run(words, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=240).stdout

    def test_tools_describe_cluster(self):
        endpoints = self.tool("ClusterTool", command="list-endpoints")
        self.assertEqual(endpoints.count("127.0.0.1"), 3, endpoints)
        self.assertRegex(self.tool("FeatureCommand", "describe"), r"group.version .*FinalizedVersionLevel: 1")
        self.assertRegex(self.tool("MetadataQuorumCommand", "describe", "--status"), r"LeaderId: +[1-3]")
        self.assertIn("the broker has no ACLs", self.tool("AclCommand", "--list"))
        password = "--alter --entity-type users --entity-name app --add-config SCRAM-SHA-256=[password=example]"
        self.assertIn("quartet token new", self.tool("ConfigCommand", *password.split()))

    def test_tools_show_sizes_and_choose_leader(self):
        self.create("orders", 1)
        self.produce("orders", [{"value": "x" * 10_000}])

        def sizes():
            output = self.tool("LogDirsCommand", "--describe", "--topic-list", "orders")
            brokers = json.loads(output.splitlines()[-1])["brokers"]
            return [replica["size"] // 1000 for broker in brokers for replica in broker["logDirs"][0]["partitions"]]

        wait_until("every replica has the record", lambda: sizes() == [10, 10, 10])
        self.assertIn("orders:0:1", self.tool("GetOffsetShell", "--topic", "orders"))

        replicas = self.partition("orders").replicas[::-1]
        self.assertIn("Successfully started", self.reassign(replicas))
        wait_until("the first replica leads", lambda: self.partition("orders").leader == replicas[0])
        self.assertIn("the cluster places replicas itself", self.reassign(replicas[:1]))
        election = ["--election-type", "preferred", "--topic", "orders", "--partition", "0"]
        self.assertRegex(self.tool("LeaderElectionCommand", *election), "already elected|Successfully completed")

    def partition(self, topic):
        return self.admin().list_topics(topic, TIMEOUT_SECONDS).topics[topic].partitions[0]

    def reassign(self, replicas):
        plan = self.cluster.directory / "plan.json"
        plan.write_text(
            json.dumps({"version": 1, "partitions": [{"topic": "orders", "partition": 0, "replicas": replicas}]})
        )
        return self.tool("reassign.ReassignPartitionsCommand", "--execute", "--reassignment-json-file", plan)

    def test_unserved_request_is_logged_once_with_client_and_api(self):
        host, port = self.cluster.addresses[0].split(":")
        client_id = b"billing\nforged line"
        request = struct.pack(">hhih", SHARE_FETCH, 1, 7, len(client_id)) + client_id
        for _ in range(3):
            with socket.create_connection((host, port), TIMEOUT_SECONDS) as connection:
                connection.sendall(struct.pack(">i", len(request)) + request)
                self.assertEqual(connection.recv(1), b"")

        def warnings():
            log = (self.cluster.directory / "log" / f"{self.cluster.nodes[0].name}.log").read_text()
            return [line for line in log.splitlines() if "cannot serve a Kafka request" in line]

        wait_until("the broker has logged the request", lambda: bool(warnings()))
        (warning,) = warnings()
        for text in ("ShareFetch", "unsupported_api", "billing", "forged line", "127.0.0.1:"):
            self.assertIn(text, warning)
