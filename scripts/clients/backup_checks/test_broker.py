"""Restores of a broker: into three nodes, with webhooks, and after the cleaner and relocation have run."""

import base64
import hmac
import json
import shutil
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from clients.backup_checks.cluster import Cluster
from clients.backup_checks.scenario import Scenario
from clients.backup_checks.test_failover import kill_leader
from confluent_kafka.admin import AdminClient, NewTopic
from qa import launcher, servers

SIGNING_KEY = b"key-of-the-webhook-receiver"
SUBSCRIPTION = "/v1/topics/orders/subscriptions/billing"
QUEUE = "/v1/queues/jobs"
PRICE_KEYS = 10
PRICE_ROUNDS = 5


class GrowthTest(Scenario):
    def restore(self, service: str, until: str, name: str = "restored") -> Cluster:
        """Restores the first broker, and adds two empty ones."""
        cluster = Cluster(service, self.directory / name)
        self.addCleanup(cluster.kill)
        cluster.reserve()
        first = cluster.nodes[0]
        self.archive.restore_directory(cluster.data_dirs[first.name], until)
        peer_urls = {node.name: f"http://{node.addresses['peer_listen']}" for node in cluster.nodes}
        alone = {"initial_peers": {first.name: peer_urls[first.name]}, "settle_seconds": 0}
        joining = {"initial_state": "existing", "settle_seconds": 0}
        cluster.groups = [{"service": service, "settings": {"cluster": alone}}]
        cluster.groups.append({"service": service, "count": 2, "settings": {"cluster": joining}})
        cluster.start("--no-wait")
        for node in cluster.nodes[1:]:
            node.kill()
            shutil.rmtree(cluster.data_dirs[node.name], ignore_errors=True)
        for number, node in enumerate(cluster.nodes[1:], start=1):
            cluster.insist("POST", "/v1/cluster/members", {"name": node.name, "peer_url": peer_urls[node.name]})
            cluster.nodes[number] = launcher.restart(node, cluster.directory)
            cluster.processes[number] = cluster.nodes[number]
        return cluster

    def check_further_use(self, restored: Cluster) -> None:
        """The archive continues while the groups are replicated, and after the loss of the restored broker."""
        self.archive.start_archiver(restored)
        self.archive.await_present()

        def is_redundant() -> bool:
            groups = restored.insist("GET", "/v1/cluster/groups").json()["groups"]
            is_replicated = all(len(group["replicas"]) == 3 for group in groups)
            return is_replicated and restored.attempt("GET", "/v1/node/safe-to-stop") is not None

        servers.wait_until("every group has three replicas", is_redundant, 180)
        orders = restored.records("orders")
        restored.nodes[0].kill()
        restored.write("orders", "after-loss")
        self.archive.await_present()
        self.archive.stop_archiver()
        self.assertEqual(restored.records("orders"), orders | {"after-loss"})
        self.assertEqual(len(self.archive.query("list")["ranges"]), 2)
        self.assertEqual(super().restore("broker", "latest", "again").read("orders"), restored.read("orders"))

    def test_restored_broker_grows_to_three_and_survives_loss_of_first(self) -> None:
        self.check_recovery("broker", kill_leader)


class WebhookHandler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["content-length"]))
        signed = f"{self.headers['webhook-id']}.{self.headers['webhook-timestamp']}.".encode() + body
        signature = "v1," + base64.b64encode(hmac.digest(SIGNING_KEY, signed, "sha256")).decode()
        is_accepted = self.server.is_accepting and signature in self.headers["webhook-signature"].split()
        if is_accepted:
            self.server.accepted.append(json.loads(body))
        self.send_response(204 if is_accepted else 503)
        self.end_headers()

    def log_message(self, *_arguments: object) -> None:
        """Keeps the requests out of the test's output."""


class WebhookTest(Scenario):
    def test_restored_webhook_delivers_only_undelivered_messages_with_its_secret(self) -> None:
        receiver = self.enterContext(ThreadingHTTPServer(("127.0.0.1", 0), WebhookHandler))
        receiver.is_accepting = True
        receiver.accepted = []
        threading.Thread(target=receiver.serve_forever).start()
        self.addCleanup(receiver.shutdown)

        def await_delivery(cluster: Cluster) -> None:
            def has_no_lag() -> bool:
                return cluster.insist("GET", SUBSCRIPTION).json()["stats"]["lag"] == 0

            servers.wait_until("the webhook has delivered every message", has_no_lag, 180)

        cluster = self.start_cluster("broker")
        self.archive.start_archiver(cluster)
        self.archive.await_present()
        secret = "whsec_" + base64.b64encode(SIGNING_KEY).decode()
        url = f"http://127.0.0.1:{receiver.server_port}/hook"
        cluster.insist("PUT", SUBSCRIPTION, {"push": {"url": url, "secret": secret}})
        cluster.write("orders", "delivered")
        await_delivery(cluster)
        receiver.is_accepting = False
        cluster.write("orders", "pending")
        self.archive.await_present()
        cluster.insist("DELETE", SUBSCRIPTION)
        self.archive.await_present()
        self.archive.stop_archiver()
        cluster.kill()
        self.assertEqual(set(receiver.accepted), {"delivered"})

        receiver.accepted.clear()
        receiver.is_accepting = True
        (mistake,) = self.archive.query("operations")["operations"]
        restored = self.restore("broker", mistake["until"])
        restored.write("orders", "new")
        await_delivery(restored)
        self.assertEqual(set(receiver.accepted), {"pending", "new"})


class RewritingCluster(Cluster):
    def __init__(self, service: str, directory: Path, count: int = 3) -> None:
        super().__init__(service, directory, count)
        self.groups[-1] |= {"listeners": ["kafka.listen"], "settings": {"broker": {"relocation_delay_seconds": 1}}}

    def create_cleaned_topic(self, name: str) -> None:
        """Only a topic with Kafka settings has a cleaner."""
        login = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "PLAIN"}
        login |= {"sasl.username": "admin", "sasl.password": self.token}
        admin = AdminClient(login | {"bootstrap.servers": self.nodes[0].addresses["kafka.listen"]})
        config = {"cleanup.policy": "compact", "segment.ms": "100", "max.compaction.lag.ms": "1000"}
        admin.create_topics([NewTopic(name, 1, 3, config=config)])[name].result(servers.TIMEOUT_SECONDS)

    def send_batch(self, path: str, messages: list[dict]) -> None:
        headers = {"authorization": f"Bearer {self.token}", "content-type": "application/x-ndjson"}
        body = "".join(json.dumps(message) + "\n" for message in messages).encode()
        servers.succeed(self.nodes[0].port(), "POST", f"{path}/messages", body, headers)

    def metric_total(self, name: str) -> float:
        pages = [self.request(node, "GET", "/metrics").body.decode() for node in self.nodes]
        lines = [line for page in pages for line in page.splitlines() if line.startswith(name)]
        return sum(float(line.split()[-1]) for line in lines)


def contents(cluster: Cluster) -> tuple[list, list]:
    jobs = cluster.insist("GET", f"{QUEUE}/peek").json()["messages"]
    return cluster.read("prices"), [(job["id"], job["data"]) for job in jobs]


class RewriteTest(Scenario):
    cluster_type = RewritingCluster

    def test_changes_and_next_base_restore_cleaned_and_relocated_messages(self) -> None:
        cluster = self.start_cluster("broker")
        cluster.create_cleaned_topic("prices")
        cluster.insist("PUT", QUEUE, {"ack_deadline_seconds": 600})
        cluster.send_batch(QUEUE, [{"data": f"{number}" * 1000} for number in range(100)])
        cluster.send_batch("/v1/topics/prices", [{"key": "constant", "data": "1"}, {"key": "k0", "data": "first"}])
        self.archive.start_archiver(cluster)
        self.archive.await_present()

        for turn in range(PRICE_ROUNDS):
            prices = [{"key": f"k{key}", "data": f"{turn}" * 1000} for key in range(PRICE_KEYS)]
            cluster.send_batch("/v1/topics/prices", prices)
        received = cluster.insist("POST", f"{QUEUE}/receive", {"max": 98}).json()["messages"]
        cluster.insist("POST", f"{QUEUE}/ack", {"ack_ids": [message["ack_id"] for message in received]})

        def has_rewritten() -> bool:
            is_relocated = cluster.metric_total("messaging_quartet_relocated_messages_total") > 0
            is_cleaned = cluster.metric_total("messaging_quartet_cleaner_removed_messages_total") > 0
            return is_relocated and is_cleaned and len(cluster.read("prices")) == PRICE_KEYS + 1

        servers.wait_until("the cleaner and relocation have run", has_rewritten, 300)
        expected = contents(cluster)
        self.assertEqual(len(expected[1]), 2)
        self.archive.await_present()
        self.archive.stop_archiver()
        self.assertEqual(contents(self.restore("broker", "latest", "from-changes")), expected)

        self.archive.start_archiver(cluster, "--base-every=1s")
        servers.wait_until("the archive has a new base", lambda: len(self.archive.query("list")["sets"]) > 1, 180)
        self.archive.await_present()
        self.archive.stop_archiver()
        self.assertEqual(contents(self.restore("broker", "latest", "from-base")), expected)
