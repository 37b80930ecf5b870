"""pika while a leader or the client's own broker fails."""

import sys
from concurrent.futures import ThreadPoolExecutor

from pika.exceptions import AMQPConnectionError, NackError

from . import fixture
from .servers import SOURCES

COMMAND = [sys.executable, SOURCES / "pika_client.py"]


class Leaders(fixture.RoundChecks, fixture.ClusterTest):
    command = COMMAND
    # pika waits for the confirm of each message.
    round_size = 20
    large_round_size = 200

    def publish(self, channel, queue, bodies):
        for body in bodies:
            channel.basic_publish("", queue, body)

    def test_unconfirmed_messages_keep_order_through_killed_leader(self):
        leader, follower = self.declare_replicated("ordered")
        channel = self.channel(follower)
        bodies = [b"%d" % number for number in range(4000)]
        self.publish(channel, "ordered", bodies[:2000])
        with self.servers.killed(leader):
            self.publish(channel, "ordered", bodies[2000:])
            self.assertEqual(self.bodies(channel, "ordered", len(bodies)), bodies)

    def test_delivery_is_acknowledged_after_leader_change(self):
        leader, follower = self.declare_replicated("held")
        channel = self.confirming_channel(follower)
        deliveries = self.subscribe(channel, "held")
        channel.basic_publish("", "held", b"before")
        self.poll_until("the message is delivered", lambda: deliveries, channel)

        def is_confirmed():
            try:
                channel.basic_publish("", "held", b"after")
            except NackError:
                return False
            return True

        with self.servers.killed(leader):
            self.poll_until("a message is confirmed", is_confirmed, channel)
            self.poll_until("it is delivered", lambda: deliveries[-1][2] == b"after", channel)
            repeated = [method for method, _, body in deliveries[1:] if body == b"before"]
            self.assertTrue(all(method.redelivered for method in repeated))
            channel.basic_ack(0, multiple=True)
            channel.close()
            self.assertEqual(self.channel(follower).basic_get("held"), (None, None, None))

    @fixture.quartet_only
    def test_publisher_is_blocked_and_unblocked_through_loss_of_quorum(self):
        self.declare_replicated("blocked")
        channel = self.channel(0)
        notices = []
        channel.connection.add_on_connection_blocked_callback(lambda *_: notices.append("blocked"))
        channel.connection.add_on_connection_unblocked_callback(lambda *_: notices.append("unblocked"))
        channel.queue_declare("blocked", passive=True)
        bodies = [bytes([number]) * (1 << 20) for number in range(8)]
        with self.servers.paused(1), self.servers.paused(2):
            self.publish(channel, "blocked", bodies)
            self.poll_until("the connection is blocked", lambda: notices, channel)
        self.poll_until("it is unblocked", lambda: notices == ["blocked", "unblocked"], channel)
        self.assertEqual([body[0] for body in self.bodies(channel, "blocked", 8)], list(range(8)))

    @fixture.quartet_only
    def test_consume_waits_for_slow_election(self):
        self.declare_replicated("slow")
        channel = self.confirming_channel(0)
        channel.basic_publish("", "slow", b"job")
        with ThreadPoolExecutor() as executor:
            with self.servers.paused(1), self.servers.paused(2):
                consuming = executor.submit(self.bodies, channel, "slow")
                # The broker has failed this request after the time for which it waits for a leader.
                with self.assertRaisesRegex(RuntimeError, "returned 50"):
                    self.servers.rest("GET", "queues/slow/consumers")
            self.assertEqual(consuming.result(), [b"job"])

    def test_messages_of_killed_broker_go_to_other_consumer(self):
        leader, follower = self.declare_replicated("abandoned")
        channel = self.confirming_channel(follower)
        channel.queue_declare("abandoned.owned", exclusive=True)
        deliveries = self.subscribe(channel, "abandoned")
        channel.basic_publish("", "abandoned", b"job")
        self.poll_until("the message is delivered", lambda: deliveries, channel)
        with self.servers.killed(follower):
            ((method, _, body),) = self.receive(self.channel(leader), "abandoned")
            self.assertEqual((body, method.redelivered), (b"job", True))
            self.await_deletion("abandoned.owned", leader)

    def test_stopped_broker_closes_connection_and_returns_messages(self):
        leader, follower = self.declare_replicated("drained")
        channel = self.confirming_channel(follower)
        deliveries = self.subscribe(channel, "drained")
        channel.basic_publish("", "drained", b"job")
        self.poll_until("the message is delivered", lambda: deliveries, channel)
        self.servers.processes[follower].terminate()
        try:
            with self.assertRaisesRegex(AMQPConnectionError, "320"):
                self.poll_until("the connection is closed", lambda: False, channel)
            self.assertEqual(self.bodies(self.channel(leader), "drained"), [b"job"])
        finally:
            self.servers.processes[follower].wait()
            self.servers.restart(follower)

    def test_confirmed_messages_and_bindings_survive_kill_of_all_nodes(self):
        self.declare_replicated("durable")
        channel = self.confirming_channel()
        channel.exchange_declare("lasting", "topic", durable=True)
        channel.queue_bind("durable", "lasting", "a.#")
        channel.basic_publish("lasting", "a.before", b"before")
        self.servers.crash_and_restart()
        channel = self.confirming_channel(1)
        self.assertEqual(self.bodies(channel, "durable"), [b"before"])
        channel.basic_publish("lasting", "a.after", b"after", mandatory=True)
        self.assertEqual(self.bodies(channel, "durable"), [b"after"])


class LeadersWithTokensAndTls(fixture.RoundChecks, fixture.ClusterTest):
    command = COMMAND
    secure = True
    round_size = 20
    large_round_size = 200
