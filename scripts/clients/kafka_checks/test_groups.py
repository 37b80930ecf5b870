"""The consumer protocol of KIP-848 with librdkafka, the Java client and franz-go, on three brokers with tokens."""

import collections
import signal
import subprocess
import sys

from confluent_kafka import (
    ConsumerGroupState,
    ConsumerGroupTopicPartitions,
    ConsumerGroupType,
    KafkaException,
    Producer,
    TopicPartition,
)
from confluent_kafka.admin import NewPartitions
from qa.servers import TIMEOUT_SECONDS, request, wait_until

from .cluster import JAVA, SOURCES, TOOLS, Cluster
from .fixture import ClusterTest, result

PROGRAMS = {
    "librdkafka": [sys.executable, SOURCES / "group_member.py"],
    "java": [*JAVA, SOURCES / "java/GroupMember.java"],
    "franz": [TOOLS / "franz-member"],
}
PARTITIONS = 6
# No session may expire because the machine is slow.
SETTINGS = """auth.tokens_file = "tokens"
kafka.consumer_heartbeat_interval_ms = 500
kafka.consumer_session_timeout_ms = 300000
"""


class GroupTest(ClusterTest):
    BROKERS = 3

    @classmethod
    def new_cluster(cls):
        cluster = Cluster(cls.BROKERS, cls.BROKERS, SETTINGS)
        command = "quartet token new {} --file tokens --role {}"
        roles = {"admin": "admin", "app": "consume --prefix app."}
        cls.tokens = {name: cluster.run(*command.format(name, role).split()).strip() for name, role in roles.items()}
        return cluster

    def config(self, token="admin", **settings):
        login = {"sasl_mechanism": "PLAIN", "sasl_username": "token", "sasl_password": self.tokens[token]}
        return super().config(security_protocol="SASL_PLAINTEXT", **login | settings)

    def view(self, group, node=None):
        """Returns the group as the REST API shows it, or an empty dictionary."""
        port = (node or self.cluster.nodes[0]).port
        headers = {"authorization": f"Bearer {self.tokens['admin']}"}
        response = request(port, "GET", f"/v1/consumer-groups/{group}", None, headers)
        return response.json() if response.status == 200 else {}

    def coordinator(self, group):
        """Returns the broker that coordinates a group, and another one."""
        port = result(self.admin().describe_consumer_groups([group])).coordinator.port
        index = self.cluster.addresses.index(f"127.0.0.1:{port}")
        return self.cluster.nodes[index], self.cluster.nodes[index - 1]

    def wait_for_shares(self, group, shares, protocol="consumer"):
        """Waits until the group is stable, and its members have these numbers of partitions."""

        def is_settled():
            view = self.view(group)
            counts = sorted(len(member["partitions"]) for member in view.get("members", []))
            return view.get("state") == "Stable" and view["protocol"] == protocol and counts == shares

        wait_until(f"the members have {shares} partitions", is_settled)


class Members(GroupTest):
    """Each test has a group of one member for each client. They append their events to one file."""

    def setUp(self):
        self.group = f"app.{self._testMethodName}"
        self.topic = f"{self.group}.orders"
        self.events_file = self.cluster.directory / self.group
        self.members = {}
        self.sent = []
        self.create(self.topic, PARTITIONS)

    def start(self, client, protocol, topic=None):
        arguments = [client, self.cluster.bootstrap, self.tokens["app"], self.group, topic or self.topic, protocol]
        with self.events_file.open("ab") as output:
            process = subprocess.Popen([*PROGRAMS[client], *arguments], stdin=subprocess.PIPE, stdout=output)
        self.addCleanup(process.communicate)
        self.addCleanup(process.kill)
        self.members[client] = process

    def stop(self, client):
        self.members[client].communicate(timeout=TIMEOUT_SECONDS)
        self.assertEqual(self.members[client].returncode, 0)

    def events(self):
        return [line.split() for line in self.events_file.read_text().splitlines(keepends=True) if line[-1] == "\n"]

    def owners(self):
        """Returns the owner of each partition. Fails if one has ever had two, or was lost instead of handed over."""
        owners = {}
        for client, event, partition in self.events():
            self.assertNotEqual(event, "lost", client)
            if event == "assigned":
                self.assertEqual(owners.setdefault(partition, client), client, partition)
            elif event == "revoked" and owners.get(partition) == client:
                del owners[partition]
        return owners

    def settle(self, shares, protocol="consumer"):
        self.wait_for_shares(self.group, shares, protocol)
        wait_until(
            "the clients have their partitions",
            lambda: sorted(collections.Counter(self.owners().values()).values()) == shares,
        )

    def send_and_await_commits(self, partitions=PARTITIONS, node=None):
        """Sends a record to each partition, and checks that every record so far was consumed exactly once."""
        records = [{"value": str(len(self.sent) + number), "partition": number} for number in range(partitions)]
        servers = self.cluster.addresses[self.cluster.nodes.index(node or self.cluster.nodes[0])]
        reports = self.produce(self.topic, records, bootstrap_servers=servers, enable_idempotence=True)
        self.assertEqual([report.error() for report in reports], [None] * partitions)
        self.sent += [record["value"] for record in records]

        def committed_count():
            offsets = self.view(self.group, node).get("offsets", [])
            return sum(offset["committed"] for offset in offsets if offset["topic"] == self.topic)

        try:
            wait_until("the group has committed all records", lambda: committed_count() == len(self.sent))
        except TimeoutError as timeout:
            timeout.add_note(f"the group: {self.view(self.group, node)}\nthe events: {self.events()}")
            statuses = {client: process.poll() for client, process in self.members.items()}
            timeout.add_note(f"the exit statuses: {statuses}")
            raise
        self.assertCountEqual([value for _, event, value in self.events() if event == "record"], self.sent)

    def test_faults(self):
        self.create("secret.test_faults.orders", 1)
        for client in PROGRAMS:
            self.start(client, "consumer", r"^.*\.test_faults\.orders")
        self.settle([2, 2, 2])
        self.send_and_await_commits()
        handovers = [event for event in self.events() if event[1] != "record"]

        killed, survivor = self.coordinator(self.group)
        self.cluster.kill(killed)
        self.send_and_await_commits(node=survivor)
        self.cluster.start(killed)

        paused, survivor = self.coordinator(self.group)
        self.cluster.processes[paused.name].send_signal(signal.SIGSTOP)
        try:
            wait_until("another broker coordinates the group", lambda: self.view(self.group, survivor))
            self.send_and_await_commits(node=survivor)
        finally:
            self.cluster.processes[paused.name].send_signal(signal.SIGCONT)
        self.send_and_await_commits()
        self.assertEqual([event for event in self.events() if event[1] != "record"], handovers)

        result(self.admin().create_partitions([NewPartitions(self.topic, 9)]))
        self.settle([3, 3, 3])
        self.send_and_await_commits(9)

    def test_rolling_change_of_protocol(self):
        for client in PROGRAMS:
            self.start(client, "classic")
        self.settle([2, 2, 2], "classic")
        for protocol in ("consumer", "classic"):
            for client in PROGRAMS:
                self.send_and_await_commits()
                self.stop(client)
                self.start(client, protocol)
                is_last = client == list(PROGRAMS)[-1]
                self.settle([2, 2, 2], protocol if is_last else "consumer")
        self.send_and_await_commits()


class Administration(GroupTest):
    def test_group_is_listed_described_and_continues_from_offsets_of_administrator(self):
        self.create("app.events", 2)
        self.produce("app.events", [{"value": str(number), "partition": 0} for number in range(5)])
        admin = self.admin()
        offsets = ConsumerGroupTopicPartitions("app.audit", [TopicPartition("app.events", 0, 3)])
        result(admin.alter_consumer_group_offsets([offsets]))
        settings = {"group_protocol": "consumer", "group_remote_assignor": "range", "group_instance_id": "pod"}
        consumer = self.consumer("app.audit", "app.events", token="app", **settings)
        self.assertEqual([message.value() for message in self.consume(consumer, 2)], [b"3", b"4"])
        consumer.commit(asynchronous=False)

        filters = {"types": {ConsumerGroupType.CONSUMER}, "states": {ConsumerGroupState.STABLE}}
        listed = admin.list_consumer_groups(**filters).result(TIMEOUT_SECONDS)
        self.assertEqual([group.group_id for group in listed.valid], ["app.audit"])
        described = result(admin.describe_consumer_groups(["app.audit"]))
        self.assertEqual(described.partition_assignor, "range")
        self.assertEqual(len(described.members[0].assignment.topic_partitions), 2)
        shown = self.cluster.quartet("--token", self.tokens["admin"], "consumer-group", "show", "app.audit")
        self.assertRegex(shown, r"pod .* app.events:0, app.events:1")

        def metrics():
            headers = {"authorization": f"Bearer {self.tokens['admin']}"}
            return b"".join(request(node.port, "GET", "/metrics", None, headers).body for node in self.cluster.nodes)

        gauge = b'consumer_group_members{messaging_consumer_group_name="app.audit"} 1'
        wait_until("a broker reports the member", lambda: gauge in metrics())

        consumer.close()
        restarted = self.consumer("app.audit", "app.events", token="app", **settings)
        self.produce("app.events", [{"value": "5", "partition": 0}])
        self.assertEqual(self.consume(restarted, 1)[0].value(), b"5")


class PendingOffsets(GroupTest):
    def test_offset_is_hidden_until_commit_and_survives_coordinator(self):
        self.create("app.input", 1)
        self.produce("app.input", [{"value": str(number)} for number in range(5)])
        consumer = self.consumer("app.copy", "app.input", group_protocol="consumer", enable_auto_commit=False)
        self.consume(consumer, 5)
        producer = Producer(self.config(transactional_id="app.copy"))
        producer.init_transactions(TIMEOUT_SECONDS)

        def send_offset(offset):
            producer.begin_transaction()
            offsets = [TopicPartition("app.input", 0, offset)]
            producer.send_offsets_to_transaction(offsets, consumer.consumer_group_metadata(), TIMEOUT_SECONDS)

        def stable_offset(timeout=TIMEOUT_SECONDS):
            reader = self.consumer("app.copy", isolation_level="read_committed")
            return reader.committed([TopicPartition("app.input", 0)], timeout)[0].offset

        send_offset(2)
        producer.commit_transaction(TIMEOUT_SECONDS)
        self.assertEqual(stable_offset(), 2)
        send_offset(3)
        producer.abort_transaction(TIMEOUT_SECONDS)
        self.assertEqual(stable_offset(), 2)

        send_offset(5)
        killed, survivor = self.coordinator("app.copy")
        self.cluster.kill(killed)
        wait_until("another broker coordinates the group", lambda: self.view("app.copy", survivor))
        self.assertEqual(self.view("app.copy", survivor)["lag"], 3)
        with self.assertRaisesRegex(KafkaException, "TIMED_OUT|UNSTABLE_OFFSET_COMMIT"):
            stable_offset(timeout=3)
        producer.commit_transaction(TIMEOUT_SECONDS)
        self.assertEqual(stable_offset(), 5)
