"""One Spring Boot application on ActiveMQ, and on the brokers through RabbitMQ's JMS client.

The application, in jms/shop, works in rounds. A round ends when transacted listeners have received all its orders, a
durable subscription has exactly the selected events, a request has its reply, and a delayed message has arrived.
"""

import subprocess

from qa import clusters
from qa.cluster_tests import WAIT_SECONDS, Program, SharedClusterTest
from qa.servers import check_running, environment, open_log, wait_until

from .servers import TOOLS, Brokers

ACTIVEMQ_PORT = 29430
ACTIVEMQ_URL = f"tcp://{clusters.LOOPBACK}:{ACTIVEMQ_PORT}"
STORE_PASSWORD = "changeit"
ROUND_SIZE = 100
LARGE_ROUND_SIZE = 1000


def java(*profiles):
    """Returns the command of a JVM with the classes and libraries of these profiles of jms/pom.xml."""
    classpath = ":".join(f"{TOOLS}/jms/{profile}:{TOOLS}/jms/{profile}/*" for profile in profiles)
    return ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", classpath]


def shop(size):
    """Returns the main class, and the settings that both providers share."""
    template = ["--spring.jms.template.session.transacted=true", "--spring.jms.template.receive-timeout=10s"]
    return ["shop.Shop", f"--size={size}", *template]


class ActiveMq(clusters.Servers):
    def __init__(self):
        super().__init__(size=1, secure=False)

    def start(self):
        command = [*java("server"), "ActiveMqServer", self.directory / "data", ACTIVEMQ_URL]
        with open_log("activemq", self.directory) as log:
            self.processes[0] = subprocess.Popen(command, cwd=self.directory, env=environment(), stdout=log, stderr=log)

        def is_up():
            check_running("activemq", self.processes[0], self.directory)
            return clusters.listens(ACTIVEMQ_PORT)

        wait_until("activemq listens", is_up, WAIT_SECONDS)

    def restart(self, index):
        self.start()


class ShopBrokers(Brokers):
    """Three brokers with TLS, and with a token for the virtual host `shop` only."""

    def __init__(self):
        super().__init__(size=3, secure=True)

    def describe_tokens(self):
        return {"shop": {"roles": ["admin"], "prefixes": ["shop."]}}

    def shop_url(self, index):
        return f"{self.url(index, self.tokens['shop'])}/shop"

    def create_trust_store(self):
        """Returns the options with which a JVM trusts the brokers."""
        store = self.directory / "trust.p12"
        command = ["keytool", "-importcert", "-noprompt", "-file", self.ca_file]
        subprocess.run([*command, "-keystore", store, "-storepass", STORE_PASSWORD], check=True, capture_output=True)
        return [f"-Djavax.net.ssl.trustStore={store}", f"-Djavax.net.ssl.trustStorePassword={STORE_PASSWORD}"]


class OnActiveMq(SharedClusterTest):
    @classmethod
    def new_servers(cls):
        return ActiveMq()

    def test_application_works(self):
        command = [*java("activemq"), *shop(ROUND_SIZE), f"--spring.activemq.broker-url={ACTIVEMQ_URL}"]
        with Program(command, self.servers) as program:
            program.await_whole_round()


class OnBrokers(SharedClusterTest):
    @classmethod
    def new_servers(cls):
        return ShopBrokers()

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.trust = cls.servers.create_trust_store()

    def setUp(self):
        # The application would take the messages of an earlier test for its own.
        for queue in self.servers.rest("GET", "queues")["queues"]:
            if queue["name"] in ("shop.orders", "shop.audit", "shop.quotes", "shop.reminders"):
                self.servers.rest("DELETE", f"queues/{queue['name']}")

    def start_shop(self, indexes, size=ROUND_SIZE):
        urls = ",".join(self.servers.shop_url(index) for index in indexes)
        return Program([*java("rabbitmq"), *self.trust, *shop(size), f"--quartet.urls={urls}"], self.servers)

    def test_application_continues_while_each_broker_is_killed(self):
        """This kills the leader of every queue, and the broker of every connection."""
        with self.start_shop(range(3)) as program:
            program.await_lines("round")
            first = self.servers.leader("shop.orders")
            for step in range(3):
                with self.servers.killed((first + step) % 3):
                    program.await_whole_round()
            program.await_whole_round()

    def test_large_rounds_continue_through_stalled_leader(self):
        self.servers.rest("PUT", "queues/shop.orders", {})
        leader = self.servers.leader("shop.orders")
        with self.start_shop([(leader + 1) % 3], LARGE_ROUND_SIZE) as program:
            program.await_lines("round")
            with self.servers.paused(leader):
                program.await_whole_round()

    def test_waiting_messages_move_from_activemq(self):
        arguments = [ACTIVEMQ_URL, self.servers.shop_url(0), "backlog"]
        command = [*java("server", "rabbitmq"), *self.trust, "Backlog", *arguments]
        with ActiveMq(), Program(command, self.servers) as program:
            program.await_success()
