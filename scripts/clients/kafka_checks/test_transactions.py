"""Transactions of librdkafka, the Java client and franz-go under faults, in backups and on a full disk."""

import os
import shutil
import signal
import subprocess
import sys
import threading
import time
from contextlib import contextmanager

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, Producer, TopicPartition
from qa.servers import TIMEOUT_SECONDS, request, start, succeed, wait_until, wait_until_ready

from .cluster import JAVA, SOURCES, TOOLS, Cluster
from .fixture import ClusterTest

PARTITIONS = 4
LIBRDKAFKA_COPIER = [sys.executable, SOURCES / "copier.py"]
COPIERS = {
    "app.librdkafka": LIBRDKAFKA_COPIER,
    "app.java": [*JAVA, "-XX:+UseSerialGC", SOURCES / "java/Copier.java"],
    "app.franz": [TOOLS / "franz-copier"],
}


class TransactionTest(ClusterTest):
    """A cluster with tokens. The token `app` can produce and consume under the prefix `app.`."""

    size = 3

    @classmethod
    def new_cluster(cls):
        cluster = Cluster(cls.size, settings='auth.tokens_file = "tokens"')
        cls.tokens = {}
        for name, role in {"admin": "admin", "app": "write,consume --prefix app."}.items():
            cls.tokens[name] = cluster.run(*f"quartet token new {name} --file tokens --role {role}".split()).strip()
        return cluster

    def config(self, token="admin", **settings):
        login = {"sasl_mechanism": "PLAIN", "sasl_username": token, "sasl_password": self.tokens[token]}
        return super().config(security_protocol="SASL_PLAINTEXT", **login | settings)

    def headers(self):
        return {"authorization": f"Bearer {self.tokens['admin']}"}

    def rest(self, method, path):
        return self.cluster.rest(method, path, headers=self.headers())

    def producer(self, transactional_id, **settings):
        producer = Producer(self.config("app", transactional_id=transactional_id, **settings))
        producer.init_transactions(TIMEOUT_SECONDS)
        return producer

    def begin(self, producer, topic, value):
        """Starts a transaction, and stores the value in every partition."""
        producer.begin_transaction()
        for partition in range(PARTITIONS):
            producer.produce(topic, value, partition=partition)
        self.assertEqual(producer.flush(TIMEOUT_SECONDS), 0)

    def assert_fenced(self, producer):
        with self.assertRaises(KafkaException) as raised:
            producer.commit_transaction(TIMEOUT_SECONDS)
        self.assertEqual(raised.exception.args[0].name(), "_FENCED")

    def read(self, topic):
        """Returns the committed values of each partition, once no transaction is open in it."""
        consumer = Consumer(self.config(group_id="reader", enable_partition_eof=True, fetch_wait_max_ms=50))
        partitions = [TopicPartition(topic, number, OFFSET_BEGINNING) for number in range(PARTITIONS)]
        ends = self.log_ends(topic)
        values = [[] for _ in partitions]
        unfinished = set(range(PARTITIONS))

        def has_reached_ends():
            for message in consumer.consume(10_000, 0.05):
                if not message.error():
                    values[message.partition()].append(message.value().decode())
                elif message.error().code() != KafkaError._PARTITION_EOF:
                    raise KafkaException(message.error())
                elif message.offset() >= ends[message.partition()]:
                    unfinished.discard(message.partition())
            return not unfinished

        try:
            consumer.assign(partitions)
            wait_until(f"{topic} is read to its end", has_reached_ends)
        finally:
            consumer.close()
        return values

    def log_ends(self, topic):
        consumer = Consumer(self.config(group_id="reader", isolation_level="read_uncommitted"))
        partitions = [TopicPartition(topic, number) for number in range(PARTITIONS)]
        try:
            return [consumer.get_watermark_offsets(partition, TIMEOUT_SECONDS)[1] for partition in partitions]
        finally:
            consumer.close()

    def committed(self, group, topic="app.input"):
        """Returns the group's offset in each partition. It waits while a transaction has pending ones."""
        consumer = Consumer(self.config(group_id=group))
        partitions = [TopicPartition(topic, number) for number in range(PARTITIONS)]
        try:
            return [max(partition.offset, 0) for partition in consumer.committed(partitions, TIMEOUT_SECONDS)]
        finally:
            consumer.close()


class Rules(TransactionTest):
    def test_commit_and_abort_include_offsets(self):
        self.create("app.orders", PARTITIONS)
        producer = self.producer("app.both")
        group = self.consumer("app.both").consumer_group_metadata()
        endings = [producer.commit_transaction, producer.abort_transaction, producer.commit_transaction]
        for number, (end, expected) in enumerate(zip(endings, [1, 1, 3], strict=True), start=1):
            self.begin(producer, "app.orders", str(number))
            producer.send_offsets_to_transaction([TopicPartition("app.orders", 0, number)], group)
            end(TIMEOUT_SECONDS)
            self.assertEqual(self.committed("app.both", "app.orders")[0], expected)
        self.assertEqual(self.read("app.orders"), [["1", "3"]] * PARTITIONS)

    def test_new_instance_fences_old_one(self):
        self.create("app.fenced", PARTITIONS)
        old = self.producer("app.instance")
        self.begin(old, "app.fenced", "old")
        new = self.producer("app.instance")
        self.begin(new, "app.fenced", "new")
        self.assert_fenced(old)
        new.commit_transaction(TIMEOUT_SECONDS)
        self.assertEqual(self.read("app.fenced"), [["new"]] * PARTITIONS)

    def test_timeout_aborts_and_has_maximum(self):
        self.create("app.late", PARTITIONS)
        producer = self.producer("app.slow", transaction_timeout_ms=8000)
        self.begin(producer, "app.late", "late")
        self.assertEqual(self.read("app.late"), [[]] * PARTITIONS)
        self.assert_fenced(producer)
        with self.assertRaisesRegex(KafkaException, "INVALID_TRANSACTION_TIMEOUT"):
            self.producer("app.patient", transaction_timeout_ms=900_001)

    def test_token_limits_ids_topics_and_groups(self):
        self.create("other", 1)
        with self.assertRaisesRegex(KafkaException, "TRANSACTIONAL_ID_AUTHORIZATION_FAILED"):
            self.producer("other")
        producer = self.producer("app.limited")
        producer.begin_transaction()
        group = self.consumer("other").consumer_group_metadata()
        with self.assertRaisesRegex(KafkaException, "GROUP_AUTHORIZATION_FAILED"):
            producer.send_offsets_to_transaction([TopicPartition("other", 0, 1)], group)

    def test_operator_lists_and_aborts_with_cli(self):
        self.create("app.stuck", PARTITIONS)
        producer = self.producer("app.cli")
        self.begin(producer, "app.stuck", "stuck")
        command = ["--token", self.tokens["admin"], "transaction"]
        self.assertRegex(self.cluster.quartet(*command, "ls"), r"app\.cli +Ongoing +\d+s +60s +app\.stuck:0, ")
        self.assertIn("Abort", self.cluster.quartet(*command, "abort", "app.cli"))
        self.assertEqual(self.read("app.stuck"), [[]] * PARTITIONS)
        self.assert_fenced(producer)

    def test_rest_needs_roles_and_retried_abort_spares_next_transaction(self):
        self.create("app.retried", PARTITIONS)
        self.begin(self.producer("app.a/b"), "app.retried", "first")
        port = self.cluster.nodes[0].port
        path = "/v1/transactions/app.a%2Fb"
        application = {"authorization": f"Bearer {self.tokens['app']}"}
        self.assertEqual(request(port, "POST", f"{path}/abort", headers=application).status, 403)
        self.assertEqual(request(port, "GET", "/v1/transactions/unknown", headers=self.headers()).status, 404)

        with_key = self.headers() | {"idempotency-key": "once"}
        aborted = succeed(port, "POST", f"{path}/abort", headers=with_key).json()
        producer = self.producer("app.a/b")
        self.begin(producer, "app.retried", "second")
        self.assertEqual(succeed(port, "POST", f"{path}/abort", headers=with_key).json(), aborted)
        (listed,) = self.rest("GET", "transactions?prefix=app.a/")["transactions"]
        self.assertEqual(listed["partitions"], [f"app.retried:{number}" for number in range(PARTITIONS)])
        producer.commit_transaction(TIMEOUT_SECONDS)
        self.assertEqual(request(port, "POST", f"{path}/abort", headers=self.headers()).status, 409)
        self.assertEqual(self.read("app.retried"), [["second"]] * PARTITIONS)

    def test_operator_aborts_and_terminates_with_kafka_tool(self):
        self.create("app.hanging", PARTITIONS)
        module = "org.apache.kafka.common.security.plain.PlainLoginModule"
        login = f'{module} required username="admin" password="{self.tokens["admin"]}";'
        properties = f"security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.jaas.config={login}\n"
        (self.cluster.directory / "admin.properties").write_text(properties)

        def tool(arguments):
            connection = ["--bootstrap-server", self.cluster.bootstrap, "--command-config", "admin.properties"]
            command = [*JAVA, "-XX:+UseSerialGC", "org.apache.kafka.tools.TransactionsCommand", *connection]
            return self.cluster.run(*command, *arguments.split())

        producer = self.producer("app.tool", transaction_timeout_ms=600_000)
        self.begin(producer, "app.hanging", "first")
        self.assertRegex(tool("list --transactional-id-pattern app.t.*"), r"app\.tool\s+\d+\s+\d+\s+Ongoing")
        self.assertRegex(tool("describe --transactional-id app.tool"), r"Ongoing\s+600000.*app\.hanging-3")
        tool("abort --topic app.hanging --partition 2 --start-offset 0")
        self.assertEqual(self.read("app.hanging"), [[]] * PARTITIONS)
        self.assert_fenced(producer)

        producer = self.producer("app.tool", transaction_timeout_ms=600_000)
        self.begin(producer, "app.hanging", "second")
        tool("forceTerminateTransaction --transactionalId app.tool")
        self.assertEqual(self.read("app.hanging"), [[]] * PARTITIONS)
        self.assert_fenced(producer)


class CopyTest(TransactionTest):
    """The value of the input record at the offset N of each partition is N."""

    @contextmanager
    def copying(self, copiers, records_per_second):
        """Produces input and runs the copiers. It restarts those that exit."""
        self.create("app.input", PARTITIONS)
        for name in copiers:
            self.create(f"{name}.a", PARTITIONS)
            self.create(f"{name}.b", PARTITIONS)
        stop = threading.Event()
        processes = {}

        def run():
            producer = Producer(self.config(enable_idempotence=True))
            number = 0
            while not stop.wait(PARTITIONS / records_per_second):
                for partition in range(PARTITIONS):
                    producer.produce("app.input", str(number), partition=partition)
                number += 1
                for name, command in copiers.items():
                    if name not in processes or processes[name].poll() is not None:
                        processes[name] = subprocess.Popen([*command, self.cluster.bootstrap, self.tokens["app"], name])
            producer.flush(TIMEOUT_SECONDS)

        thread = threading.Thread(target=run)
        thread.start()
        try:
            yield processes
        finally:
            stop.set()
            thread.join()
            for process in processes.values():
                process.kill()
                process.wait()

    def copied_counts(self, names, node):
        """Returns the sum of each group's offsets, or 0 while it has none or is unavailable."""
        counts = []
        for name in names:
            response = request(node.port, "GET", f"/v1/consumer-groups/{name}", headers=self.headers())
            offsets = response.json()["offsets"] if response.status == 200 else []
            counts.append(sum(offset["committed"] for offset in offsets))
        return counts

    def wait_for_commits(self, names, node):
        """Waits until each copier has committed more than it had at the start of the call."""
        first = {}

        def have_advanced():
            counts = dict(zip(names, self.copied_counts(names, node), strict=True))
            first.update({name: count for name, count in counts.items() if count and name not in first})
            time.sleep(0.2)
            return all(count > first.get(name, count) for name, count in counts.items())

        try:
            wait_until(f"{names} commit", have_advanced, 3 * TIMEOUT_SECONDS)
        except TimeoutError as timeout:
            timeout.add_note(f"from {first} to {self.copied_counts(names, node)}")
            raise

    def assert_exact_copies(self, name):
        """Both copies must have exactly the records below the group's offsets."""
        expected = [[str(number) for number in range(offset)] for offset in self.committed(name)]
        self.assertTrue(any(expected), name)
        self.assertEqual(self.read(f"{name}.a"), expected, name)
        self.assertEqual(self.read(f"{name}.b"), expected, name)


class Faults(CopyTest):
    def test_copies_are_exact_while_brokers_and_clients_fail(self):
        names = list(COPIERS)
        nodes = self.cluster.nodes
        with self.copying(COPIERS, records_per_second=40) as processes:
            # Each broker leads some of the partitions, groups and transactional IDs.
            for number, node in enumerate(nodes):
                other = nodes[number - 1]
                self.wait_for_commits(names, other)
                self.cluster.kill(node)
                self.wait_for_commits(names, other)
                self.cluster.start(node)
                processes[names[number]].kill()
                self.wait_for_commits(names, other)
                self.cluster.processes[other.name].send_signal(signal.SIGSTOP)
                time.sleep(5)
                self.cluster.processes[other.name].send_signal(signal.SIGCONT)
            self.cluster.kill()
            self.cluster.start()
            self.wait_for_commits(names, nodes[0])
        for name in names:
            # The new instance ends the transaction of the killed one.
            self.producer(name)
            self.assert_exact_copies(name)


class Failover(TransactionTest):
    def test_new_coordinator_enforces_timeout_without_request(self):
        self.create("app.abandoned", PARTITIONS)
        producer = self.producer("app.gone", transaction_timeout_ms=10_000)
        self.begin(producer, "app.abandoned", "abandoned")
        self.cluster.kill()
        del producer
        self.cluster.start()
        self.assertEqual(self.read("app.abandoned"), [[]] * PARTITIONS)


class Backup(CopyTest):
    def test_restores_are_atomic_and_fence_producers(self):
        copiers = {f"app.copy{number}": LIBRDKAFKA_COPIER for number in range(3)}
        backups = []
        self.create("app.open", PARTITIONS)
        survivor = self.producer("app.survivor", transaction_timeout_ms=600_000)
        self.begin(survivor, "app.open", "open")
        with self.copying(copiers, records_per_second=200):
            for node in self.cluster.nodes * 2:
                self.wait_for_commits(list(copiers), node)
                backups.append(succeed(node.port, "GET", "/v1/snapshot", headers=self.headers()).body)

        first = self.cluster.nodes[0]
        first.settings = first.settings.partition("\n")[2]
        for backup in backups:
            self.cluster.kill()
            self.cluster.nodes = [first]
            self.cluster.bootstrap = self.cluster.addresses[0]
            (self.cluster.directory / "backup").write_bytes(backup)
            shutil.rmtree(self.cluster.directory / first.name)
            self.cluster.run("quartet-broker", "restore", "--from", "backup", "--data-dir", first.name)
            self.cluster.start()
            for name in copiers:
                self.assert_exact_copies(name)
            self.assertEqual(self.read("app.open"), [[]] * PARTITIONS)
        self.assert_fenced(survivor)
        successor = self.producer("app.survivor")
        self.begin(successor, "app.open", "after")
        successor.commit_transaction(TIMEOUT_SECONDS)
        self.assertEqual(self.read("app.open"), [["after"]] * PARTITIONS)


class FullDisk(TransactionTest):
    size = 1

    @classmethod
    def setUpClass(cls):
        cls.cluster = cls.new_cluster()
        cls.addClassCleanup(cls.cluster.close)
        (node,) = cls.cluster.nodes
        (cls.cluster.directory / node.name).mkdir()
        script = f'mount -t tmpfs -o size=256m tmpfs {node.name} && exec "$@"'
        wrapper = ["unshare", "--map-root-user", "--mount", "sh", "-c", script, "sh"]
        cls.cluster.processes[node.name] = start(node, cls.cluster.directory, wrapper)
        wait_until_ready(node, cls.cluster.processes[node.name], cls.cluster.directory)

    def fill_disk(self):
        port = self.cluster.nodes[0].port
        succeed(port, "PUT", "/v1/queues/ballast", {}, self.headers())
        ballast = os.urandom(1_000_000)
        while (response := request(port, "POST", "/v1/queues/ballast/messages", ballast, self.headers())).status < 300:
            pass
        self.assertEqual(response.json()["code"], "disk-full")

    def test_transactions_end_on_full_disk(self):
        self.create("app.orders", PARTITIONS)
        producers = {name: self.producer(f"app.{name}") for name in ("committed", "aborted", "replaced")}
        for name, producer in producers.items():
            self.begin(producer, "app.orders", name)
        group = self.consumer("app.billing").consumer_group_metadata()
        producers["aborted"].send_offsets_to_transaction([TopicPartition("app.orders", 1, 9)], group)
        self.fill_disk()

        producers["committed"].send_offsets_to_transaction([TopicPartition("app.orders", 0, 7)], group)
        producers["committed"].commit_transaction(TIMEOUT_SECONDS)
        producers["aborted"].abort_transaction(TIMEOUT_SECONDS)
        successor = self.producer("app.replaced", message_timeout_ms=3000)
        successor.begin_transaction()
        successor.produce("app.orders", "rejected", partition=0)
        with self.assertRaises(KafkaException) as raised:
            successor.commit_transaction(TIMEOUT_SECONDS)
        self.assertTrue(raised.exception.args[0].txn_requires_abort())
        successor.abort_transaction(TIMEOUT_SECONDS)
        self.assertEqual(self.read("app.orders"), [["committed"]] * PARTITIONS)
        self.assertEqual(self.committed("app.billing", "app.orders"), [7, 0, 0, 0])

        self.rest("DELETE", "queues/ballast")
        wait_until("the broker is ready", lambda: request(self.cluster.nodes[0].port, "GET", "/readyz").status == 200)
        self.begin(successor, "app.orders", "later")
        successor.commit_transaction(TIMEOUT_SECONDS)
        self.assertEqual(self.read("app.orders"), [["committed", "later"]] * PARTITIONS)
