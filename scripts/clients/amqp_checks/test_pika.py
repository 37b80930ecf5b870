"""pika with its default settings."""

from datetime import UTC, datetime
from decimal import Decimal

import pika
from pika.exceptions import NackError, ProbableAuthenticationError, UnroutableError

from .fixture import NOT_FOUND, RESOURCE_LOCKED, ClusterTest, quartet_only

ACCESS_REFUSED = 403
PRECONDITION_FAILED = 406
DIRECT_REPLY_TO = "amq.rabbitmq.reply-to"


def numbered(count):
    return [b"%d" % number for number in range(count)]


class BusyMachineTest(ClusterTest):
    # These tests share a small machine with other steps of CI, which can stall a broker.
    broker_settings = {"amqp": {"stall_timeout_seconds": 3600}}


class Defaults(BusyMachineTest):
    def test_closed_publisher_has_stored_unconfirmed_messages_in_order(self):
        self.channel().queue_declare("hello")
        for index in range(self.servers.size):
            with self.connect(index) as connection:
                channel = connection.channel()
                for body in numbered(200):
                    channel.basic_publish("", "hello", body)
            self.assertEqual(self.bodies(self.channel(2), "hello", 200), numbered(200))

    def test_exchanges_route_by_their_type(self):
        matching = pika.BasicProperties(headers={"size": 2, "other": "ignored"})
        consumer, publisher = self.channel(0), self.confirming_channel(1)
        for kind, key, arguments in [
            ("direct", "a.b.c", None),
            ("topic", "#.b.*", None),
            ("headers", "", {"x-match": "any", "size": 2, "color": "red"}),
        ]:
            consumer.exchange_declare(f"by-{kind}", kind)
            queue = consumer.queue_declare("", exclusive=True).method.queue
            consumer.queue_bind(queue, f"by-{kind}", key, arguments)
            with self.assertRaises(UnroutableError):
                publisher.basic_publish(f"by-{kind}", "a.b", b"unroutable", mandatory=True)
            publisher.basic_publish(f"by-{kind}", "a.b.c", b"routed", matching, mandatory=True)
            ((method, _, body),) = self.receive(consumer, queue)
            self.assertEqual((method.exchange, method.routing_key, body), (f"by-{kind}", "a.b.c", b"routed"))

    @quartet_only
    def test_delayed_message_passes_selector_and_arrives_after_later_one(self):
        consumer, publisher = self.channel(0), self.confirming_channel(1)
        consumer.exchange_declare("later", "x-delayed-message", arguments={"x-delayed-type": "fanout"})
        consumer.exchange_declare("selecting", "x-jms-topic")
        consumer.exchange_bind("selecting", "later")
        consumer.queue_declare("selected")
        selector = {"rjms_erlang_selector": """{'>',{'ident',<<"size">>},10}."""}
        consumer.queue_bind("selected", "selecting", arguments=selector)
        for size, delay in [(11, 3_600_000), (10, 0), (12, 200)]:
            properties = pika.BasicProperties(headers={"size": size, "x-delay": delay})
            publisher.basic_publish("later", "", b"", properties)
        ((_, properties, _),) = self.receive(consumer, "selected")
        self.assertEqual(properties.headers, {"size": 12, "x-delay": -200})

    def test_alternate_exchange_gets_unroutable_message(self):
        channel = self.confirming_channel()
        channel.exchange_declare("Shop.Events:OrderPlaced", arguments={"alternate-exchange": "amq.fanout"})
        channel.queue_declare("w1@host/größe 100%")
        channel.queue_bind("w1@host/größe 100%", "amq.fanout")
        channel.basic_publish("Shop.Events:OrderPlaced", "unbound", b"kept", mandatory=True)
        self.assertEqual(self.bodies(self.channel(1), "w1@host/größe 100%"), [b"kept"])

    def test_properties_and_bodies_are_preserved(self):
        headers = {"int": 1, "long": 1 << 40, "decimal": Decimal("1.5"), "none": None, "bytes": b"\xff", "Text": "ü"}
        headers |= {"time": datetime(2024, 1, 2, tzinfo=UTC), "list": [1, [True]], "table": {"key": "value"}}
        sent = pika.BasicProperties(
            "text/csv", "gzip", headers, 2, 200, "id", "reply", "600000", "m", 1, "t", None, "a"
        )
        channel = self.confirming_channel(1)
        channel.queue_declare("typed")
        for body in (b"", bytes(range(256)) * 2000):
            channel.basic_publish("", "typed", body, sent)
            ((_, properties, received),) = self.receive(self.channel(2), "typed")
            self.assertEqual((vars(properties), received), (vars(sent), body))

    def test_prefetch_shares_work_and_close_returns_it(self):
        workers = [self.channel(0), self.channel(1)]
        deliveries = []
        for worker in workers:
            worker.queue_declare("work", durable=True)
            worker.basic_qos(prefetch_count=2)
            deliveries.append(self.subscribe(worker, "work"))
        publisher = self.confirming_channel(2)
        for body in numbered(5):
            publisher.basic_publish("", "work", body)
        self.poll_until("each worker has two messages", lambda: list(map(len, deliveries)) == [2, 2], *workers)
        status = publisher.queue_declare("work", passive=True).method
        self.assertEqual((status.message_count, status.consumer_count), (1, 2))

        workers[0].connection.close()
        returned = [body for _, _, body in deliveries[0]]
        remaining = {body: method.redelivered for method, _, body in self.receive(publisher, "work", 3)}
        self.assertEqual(remaining, dict.fromkeys(returned, True) | {b"4": False})

    def test_priority_and_length_limit_apply(self):
        channel = self.confirming_channel()
        arguments = {"x-max-priority": 5, "x-max-length": 3, "x-overflow": "reject-publish"}
        channel.queue_declare("ranked", arguments=arguments)
        for priority in (1, 200, 3):
            channel.basic_publish("", "ranked", b"%d" % priority, pika.BasicProperties(priority=priority))
        with self.assertRaises(NackError):
            channel.basic_publish("", "ranked", b"one too many")
        self.assertEqual(self.bodies(channel, "ranked", 3), [b"200", b"3", b"1"])

    def test_rejected_message_returns_through_delay_queue(self):
        channel = self.channel(1)
        channel.queue_declare("jobs", arguments={"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "delay"})
        back = {"x-message-ttl": 20, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "jobs"}
        channel.queue_declare("delay", arguments=back)
        deliveries = self.subscribe(channel, "jobs")
        channel.basic_publish("", "jobs", b"job")
        for attempt in (1, 2, 3):
            self.poll_until("the job is delivered", lambda attempt=attempt: len(deliveries) == attempt, channel)
            if attempt < 3:
                channel.basic_reject(deliveries[-1][0].delivery_tag, requeue=False)
        deaths = [(death["queue"], death["reason"], death["count"]) for death in deliveries[-1][1].headers["x-death"]]
        self.assertEqual(deaths, [("delay", "expired", 2), ("jobs", "rejected", 2)])

    def test_direct_reply_reaches_client_on_other_broker(self):
        client, server = self.channel(0), self.channel(1)
        server.queue_declare("rpc")
        replies = self.subscribe(client, DIRECT_REPLY_TO, auto_ack=True)
        client.basic_publish("", "rpc", b"request", pika.BasicProperties(reply_to=DIRECT_REPLY_TO))
        ((_, properties, _),) = self.receive(server, "rpc")
        server.basic_publish("", properties.reply_to, b"reply")
        self.poll_until("the reply arrives", lambda: replies, client)
        self.assertEqual(replies[0][2], b"reply")

    def test_temporary_queues_end_with_their_lifetimes(self):
        owner = self.channel(0)
        owner.queue_declare("owned", exclusive=True)
        owner.queue_declare("auto", auto_delete=True)
        self.subscribe(owner, "auto")
        with self.assert_channel_error(RESOURCE_LOCKED):
            self.channel(1).queue_declare("owned", exclusive=True)
        owner.connection.close()
        self.await_deletion("owned", 1)
        self.await_deletion("auto", 2)

    def test_deletion_of_queue_cancels_consumer(self):
        channel = self.channel(1)
        channel.queue_declare("doomed")
        cancels = []
        channel.add_on_cancel_callback(cancels.append)
        self.subscribe(channel, "doomed")
        self.channel(2).queue_delete("doomed")
        self.poll_until("the consumer is canceled", lambda: cancels, channel)

    def test_mistakes_close_only_their_channel(self):
        connection = self.connect()
        connection.channel().queue_declare("strict", arguments={"x-max-length": 5})
        for code, mistake in [
            (NOT_FOUND, lambda channel: channel.basic_get("missing")),
            (NOT_FOUND, lambda channel: channel.basic_publish("missing", "", b"")),
            (ACCESS_REFUSED, lambda channel: channel.exchange_declare("amq.mine")),
            (PRECONDITION_FAILED, lambda channel: channel.queue_declare("strict")),
            (PRECONDITION_FAILED, lambda channel: channel.basic_ack(7)),
            (PRECONDITION_FAILED, lambda channel: channel.basic_publish("", "strict", bytes(17 << 20))),
        ]:
            channel = connection.channel()
            channel.confirm_delivery()
            with self.assert_channel_error(code):
                mistake(channel)
                channel.queue_declare("strict", passive=True)
        self.assertEqual(connection.channel().queue_declare("strict", passive=True).method.message_count, 0)


class TokensAndTls(BusyMachineTest):
    secure = True

    def test_message_crosses_brokers(self):
        channel = self.confirming_channel(0)
        channel.queue_declare("secret")
        channel.basic_publish("", "secret", b"message")
        self.assertEqual(self.bodies(self.channel(1), "secret"), [b"message"])

    def test_wrong_password_is_rejected(self):
        with self.assertRaisesRegex(ProbableAuthenticationError, "403"):
            self.connect(password="wrong")

    @quartet_only
    def test_token_is_limited_to_its_prefix_and_roles(self):
        admin = self.channel()
        for queue in ("app.jobs", "other"):
            admin.queue_declare(queue, durable=True)
        token = self.servers.tokens["limited"]
        channel = self.confirming_channel(1, token)
        channel.queue_declare("app.jobs", durable=True)
        channel.queue_declare("", exclusive=True)
        channel.basic_publish("", "app.jobs", b"allowed")
        self.assertEqual(self.bodies(channel, "app.jobs"), [b"allowed"])
        for forbidden in [
            lambda channel: channel.basic_publish("", "other", b"forbidden"),
            lambda channel: channel.basic_get("other"),
            lambda channel: channel.queue_declare("app.permanent", durable=True),
            lambda channel: channel.queue_delete("app.jobs"),
        ]:
            with self.assert_channel_error(ACCESS_REFUSED):
                forbidden(self.confirming_channel(2, token))
        self.assertEqual(admin.queue_declare("other", passive=True).method.message_count, 0)
