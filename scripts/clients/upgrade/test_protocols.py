"""All four services under the load of every protocol."""

from .deployment import Release, old_release_has_every_protocol, retry
from .fixture import UpgradeTest
from .soak_clients import SoakClients
from .workloads import amqp, broker, consul, coordinator, durable_streams, etcd, gateway, kafka, nats, replica, sqs

# Twelve unoptimized nodes on a small machine cannot keep the default timeouts.
RAFT_TIMEOUTS = {"heartbeat_ms": 400, "election_ms": 4000}
NODES = [
    {"service": "gateway", "count": 3},
    {
        "service": "broker",
        "count": 3,
        "listeners": ["kafka.listen", "amqp.listen", "nats.listen"],
        "settings": {"cluster": RAFT_TIMEOUTS},
    },
    {
        "service": "replica",
        "count": 3,
        "listeners": ["redis.listen"],
        "settings": {"replication": {"heartbeat_ms": 400, "lease_ttl_seconds": 8}},
    },
    {
        "service": "coordinator",
        "count": 3,
        "listeners": ["consul.listen", "consul.dns_listen"],
        "settings": {"cluster": RAFT_TIMEOUTS, "consul": {"dns_services": ["*"]}},
    },
]


class AllProtocols(UpgradeTest):
    def setUp(self):
        super().setUp()
        self.deploy(NODES, self.directory)
        self.soak_clients = {}
        self.start_released_protocols()
        if old_release_has_every_protocol():
            self.start_new_protocols("broker")
            self.start_new_protocols("replica")
        self.await_progress_on_every_node()
        self.deployment.take_backups()
        self.await_healthy_cluster()

    def start_released_protocols(self):
        self.start_load(coordinator.Keys, "coordinator-keys", "coordinator")
        self.start_load(etcd.GrpcKeys, "etcd-grpc", "coordinator")
        self.start_load(etcd.JsonKeys, "etcd-json", "coordinator")
        self.start_load(consul.Keys, "consul-keys", "coordinator", "consul.listen")
        dns_servers = self.deployment.addresses("coordinator", "consul.dns_listen")
        self.start_load(consul.Services, "consul-dns", "coordinator", "consul.listen", dns_servers=dns_servers)
        self.start_load(broker.Topic, "topic-sse", "broker")
        self.start_load(broker.Subscription, "subscription", "broker")
        self.start_load(broker.Webhook, "webhook", "broker")
        self.start_load(broker.Queue, "queue", "broker")
        self.start_load(sqs.FifoQueue, "sqs", "broker")
        self.start_load(durable_streams.Stream, "durable-streams", "broker")
        self.start_load(kafka.Topic, "kafka", "broker", "kafka.listen")
        self.start_load(replica.Keys, "replica-keys", "replica")
        self.start_load(replica.RedisList, "redis", "replica", "redis.listen")
        coordinators = self.deployment.addresses("coordinator")
        self.start_load(gateway.GrpcRoute, "gateway-grpc", "gateway", coordinators=coordinators)
        self.start_load(gateway.BuiltInRoute, "gateway-sse", "gateway")
        self.start_load(gateway.Calls, "gateway-rpc", "gateway")
        self.start_load(gateway.AsyncCalls, "gateway-async", "gateway")

    def await_healthy_cluster(self):
        retry(lambda: print(self.deployment.run_cli(self.deployment.nodes_of("gateway")[0], "doctor")))

    def start_soak_clients(self, protocol, service):
        addresses = self.deployment.addresses(service, f"{protocol}.listen")
        self.soak_clients[protocol] = SoakClients(protocol, addresses, self.deployment.token)
        self.addCleanup(self.soak_clients[protocol].close)

    def finish_soak_clients(self):
        while self.soak_clients:
            _, clients = self.soak_clients.popitem()
            print(clients.finish(), flush=True)

    def nodes_in_rounds(self):
        """Returns the first node of each service, then the second, and so on. All services are thus mixed at once."""
        services = [self.deployment.nodes_of(entry["service"]) for entry in NODES]
        return [node for nodes in zip(*services, strict=True) for node in nodes]

    def upgrade(self, nodes):
        for node in nodes:
            self.replace(node, Release.NEW)
            if not old_release_has_every_protocol():
                self.start_new_protocols(node.service)

    def start_new_protocols(self, service):
        """Starts the protocols that 0.2.0 lacks. All but live subjects need every node of their service."""
        is_upgraded = all(node.release is Release.NEW for node in self.deployment.nodes_of(service))
        is_complete = is_upgraded or old_release_has_every_protocol()
        if service == "broker":
            if "nats" in self.soak_clients:
                print(self.soak_clients.pop("nats").finish(), flush=True)
            self.start_soak_clients("nats", "broker")
        if service == "broker" and is_complete:
            self.start_load(amqp.Queue, "amqp", "broker", "amqp.listen")
            self.start_soak_clients("amqp", "broker")
            nats_servers = self.deployment.addresses("broker", "nats.listen")
            self.start_load(nats.Capture, "nats-capture", "broker", nats_servers=nats_servers)
        if service == "replica" and is_complete:
            self.start_soak_clients("redis", "replica")

    def verify(self):
        self.finish_soak_clients()
        self.await_healthy_cluster()
        super().verify()

    def test_upgrade_and_restart_keep_every_write(self):
        nodes = self.nodes_in_rounds()
        self.upgrade(nodes)
        # The new protocols get restarts too, and each node must open the data that both releases have written.
        for node in nodes:
            self.replace(node, Release.NEW)
        self.verify()

    def test_rollback_before_last_node_keeps_every_write(self):
        nodes = self.nodes_in_rounds()[: -len(NODES)]
        self.upgrade(nodes)
        self.finish_soak_clients()
        for node in nodes:
            self.replace(node, Release.OLD)
        self.verify()
