"""Test classes that share a cluster, and the checks that every client program passes."""

import os
import ssl
from contextlib import contextmanager, suppress

import pika
from pika.exceptions import AMQPError, ChannelClosedByBroker
from qa.cluster_tests import WAIT_SECONDS, Program, SharedClusterTest
from qa.servers import wait_until

from .servers import Brokers, RabbitMq

AGAINST_RABBITMQ = bool(os.environ.get("AMQP_RABBITMQ"))
QUORUM = {"x-queue-type": "quorum"}
NOT_FOUND = 404
RESOURCE_LOCKED = 405


def quartet_only(test):
    """Leaves a test or a class out of a run against RabbitMQ."""
    return None if AGAINST_RABBITMQ else test


class ClusterTest(SharedClusterTest):
    """Tests that share three nodes, with helpers for pika."""

    secure = False
    broker_settings = None

    @classmethod
    def new_servers(cls):
        if AGAINST_RABBITMQ:
            return RabbitMq(3, cls.secure)
        return Brokers(3, cls.secure, {"settings": cls.broker_settings} if cls.broker_settings else None)

    def parameters(self, index=0, password=None):
        parameters = pika.URLParameters(self.servers.url(index, password))
        if self.secure:
            parameters.ssl_options = pika.SSLOptions(ssl.create_default_context(cafile=self.servers.ca_file))
        return parameters

    def connect(self, index=0, password=None):
        connection = pika.BlockingConnection(self.parameters(index, password))

        def close():
            # The test may have closed the connection, or killed its broker.
            with suppress(AMQPError):
                connection.close()

        self.addCleanup(close)
        return connection

    def channel(self, index=0, password=None):
        return self.connect(index, password).channel()

    def confirming_channel(self, index=0, password=None):
        channel = self.channel(index, password)
        channel.confirm_delivery()
        return channel

    def subscribe(self, channel, queue, **options):
        """Returns the list that receives each delivery as (method, properties, body)."""
        deliveries = []
        channel.basic_consume(queue, lambda _, *delivery: deliveries.append(delivery), **options)
        return deliveries

    def poll_until(self, what, condition, *channels):
        def poll():
            for channel in channels:
                channel.connection.process_data_events(0.05)
            return condition()

        wait_until(what, poll, WAIT_SECONDS)

    def receive(self, channel, queue, count=1):
        """Consumes and acknowledges `count` messages."""
        deliveries = []
        for delivery in channel.consume(queue, inactivity_timeout=WAIT_SECONDS):
            self.assertIsNotNone(delivery[0], f"{queue} delivered {len(deliveries)} of {count} messages")
            deliveries.append(delivery)
            channel.basic_ack(delivery[0].delivery_tag)
            if len(deliveries) == count:
                break
        channel.cancel()
        return deliveries

    def bodies(self, channel, queue, count=1):
        return [body for _, _, body in self.receive(channel, queue, count)]

    @contextmanager
    def assert_channel_error(self, code):
        with self.assertRaises(ChannelClosedByBroker) as raised:
            yield
        self.assertEqual(raised.exception.reply_code, code, raised.exception.reply_text)

    def await_deletion(self, queue, index=0):
        connection = self.connect(index)

        def is_deleted():
            try:
                with connection.channel() as channel:
                    channel.queue_declare(queue, passive=True)
            except ChannelClosedByBroker as error:
                self.assertIn(error.reply_code, (NOT_FOUND, RESOURCE_LOCKED), error.reply_text)
                return error.reply_code == NOT_FOUND
            return False

        wait_until(f"{queue} is deleted", is_deleted, WAIT_SECONDS)
        connection.close()

    def declare_replicated(self, queue):
        """Declares a quorum queue, and returns its leader and another node."""
        with self.connect(0) as connection:
            connection.channel().queue_declare(queue, durable=True, arguments=QUORUM)
        leader = self.servers.leader(queue)
        return leader, (leader + 1) % self.servers.size


class BasicsCheck:
    """Runs `command basics URL`, which uses the client's features, prints `done` and exits."""

    def test_features_work(self):
        with Program([*self.command, "basics", self.servers.url(1)], self.servers) as program:
            program.await_success()


class RoundChecks:
    """Runs `command rounds URL QUEUE SIZE`, which works in rounds until it is killed.

    In each round, the program publishes SIZE messages to the quorum queue, and publishes again those that the server
    does not confirm. It prints `round` when its consumer has received all of them, so a lost message stops it.
    """

    round_size = 100
    large_round_size = 10_000

    def rounds(self, index, queue, size=None):
        arguments = ["rounds", self.servers.url(index), queue, str(size or self.round_size)]
        return Program([*self.command, *arguments], self.servers)

    def test_large_batch_is_delivered(self):
        _, follower = self.declare_replicated("large")
        with self.rounds(follower, "large", self.large_round_size) as program:
            program.await_lines("round")

    def test_client_continues_through_stalled_leader(self):
        leader, follower = self.declare_replicated("stalled")
        with self.rounds(follower, "stalled") as program:
            program.await_whole_round()
            with self.servers.paused(leader):
                program.await_whole_round()
            program.await_whole_round()

    def test_client_continues_through_killed_leader(self):
        leader, follower = self.declare_replicated("killed")
        with self.rounds(follower, "killed") as program:
            program.await_whole_round()
            with self.servers.killed(leader):
                program.await_whole_round()
            program.await_whole_round()


class RecoveryChecks(RoundChecks):
    """For a client that reconnects by itself."""

    def test_client_recovers_after_restart_of_its_broker(self):
        leader, _ = self.declare_replicated("restarted")
        with self.rounds(leader, "restarted") as program:
            program.await_whole_round()
            self.servers.kill(leader)
            self.servers.restart(leader)
            program.await_whole_round()
