"""Transactions with pika, with tokens and TLS."""

from pika.exceptions import AMQPError

from .fixture import NOT_FOUND, QUORUM, ClusterTest, quartet_only

PRECONDITION_FAILED = 406
NOT_ALLOWED = 530


def drain(channel, queue):
    """Gets the ready messages, and leaves them unacknowledged."""
    return list(iter(lambda: channel.basic_get(queue)[2], None))


class Transactions(ClusterTest):
    secure = True

    def start(self, queue, *bodies, arguments=None):
        """Fills a new queue, and returns a transactional channel."""
        publisher = self.confirming_channel()
        publisher.queue_declare(queue, durable=True, arguments=arguments)
        for body in bodies:
            publisher.basic_publish("", queue, body)
        channel = self.channel()
        channel.tx_select()
        return channel

    def test_publishes_and_returns_wait_for_commit(self):
        channel = self.start("published")
        returned = []
        channel.add_on_return_callback(lambda *message: returned.append(message[-1]))
        for body, end in [(b"dropped", channel.tx_rollback), (b"kept", channel.tx_commit)]:
            channel.basic_publish("", "published", body)
            channel.basic_publish("", "missing", body, mandatory=True)
            self.assertEqual(drain(channel, "published"), [])
            end()
        self.poll_until("the message is returned", lambda: returned, channel)
        self.assertEqual((drain(channel, "published"), returned), ([b"kept"], [b"kept"]))

    def test_rolled_back_settlements_can_be_repeated(self):
        channel = self.start("settled", b"a", b"b", b"c", b"d")
        self.assertEqual(len(drain(channel, "settled")), 4)
        channel.basic_ack(4)
        channel.basic_reject(2)
        channel.tx_rollback()
        channel.basic_ack(2, multiple=True)
        channel.basic_reject(3, requeue=False)
        channel.basic_nack(4)
        self.assertEqual(drain(channel, "settled"), [])
        channel.tx_commit()
        self.assertEqual(drain(channel, "settled"), [b"d"])

    def test_recover_omits_uncommitted_ack_and_close_returns_it(self):
        channel = self.start("recovered", b"a", b"b")
        drain(channel, "recovered")
        channel.basic_ack(1)
        channel.basic_recover(requeue=True)
        self.assertEqual(drain(channel, "recovered"), [b"b"])
        channel.basic_publish("", "recovered", b"dropped")
        channel.close()
        self.assertEqual(self.bodies(self.channel(), "recovered", 2), [b"a", b"b"])
        self.assertEqual(drain(self.channel(), "recovered"), [])

    def test_ack_frees_prefetch_only_at_commit(self):
        channel = self.start("prefetched", b"a", b"b")
        channel.basic_qos(prefetch_count=1)
        deliveries = self.subscribe(channel, "prefetched")
        self.poll_until("the first message arrives", lambda: deliveries, channel)
        channel.basic_ack(1)
        self.assertEqual(channel.queue_declare("prefetched", passive=True).method.message_count, 1)
        channel.tx_commit()
        self.poll_until("the second message arrives", lambda: len(deliveries) == 2, channel)

    def test_misuse_closes_channel(self):
        for method in ("tx_commit", "tx_rollback"):
            with self.assert_channel_error(PRECONDITION_FAILED):
                getattr(self.channel(), method)()
        with self.assert_channel_error(PRECONDITION_FAILED):
            self.confirming_channel().tx_select()
        with self.assert_channel_error(PRECONDITION_FAILED):
            self.start("misused").confirm_delivery()
        channel = self.start("misused", b"a")
        drain(channel, "misused")
        with self.assert_channel_error(PRECONDITION_FAILED):
            channel.basic_ack(1)
            channel.basic_ack(1)
            channel.tx_rollback()

    def test_missing_exchange_discards_transaction(self):
        channel = self.start("discarded")
        with self.assert_channel_error(NOT_FOUND):
            channel.basic_publish("", "discarded", b"a")
            channel.basic_publish("missing", "", b"b")
            channel.tx_commit()
        self.assertEqual(drain(self.channel(), "discarded"), [])

    def test_full_queue_fails_commit(self):
        channel = self.start("full", b"a", arguments={"x-max-length": 1, "x-overflow": "reject-publish"})
        channel.basic_publish("", "full", b"b")
        with self.assert_channel_error(PRECONDITION_FAILED):
            channel.tx_commit()

    def test_large_transactions_are_committed(self):
        channel = self.start("large", arguments=QUORUM)
        for count, size in [(10_000, 100), (5, 4 << 20)]:
            for _ in range(count):
                channel.basic_publish("", "large", bytes(size))
            channel.tx_commit()
            self.assertEqual(channel.queue_purge("large").method.message_count, count)

    def test_relay_continues_through_stalled_and_killed_leader(self):
        for name, fault in [("stalled", self.servers.paused), ("killed", self.servers.killed)]:
            leader, follower = self.declare_replicated(name)
            channel = self.channel(follower)
            channel.tx_select()
            channel.basic_qos(prefetch_count=1)
            channel.basic_publish("", name, b"0")
            channel.tx_commit()
            deliveries = self.subscribe(channel, name)
            self.relay(channel, name, deliveries, 5)
            with fault(leader):
                self.relay(channel, name, deliveries, 10)
            self.relay(channel, name, deliveries, 15)
            channel.close()

    def relay(self, channel, queue, deliveries, last):
        """Replaces each number in the queue by the next one, so a lost message stops it."""
        number = 0
        while number < last:
            self.poll_until("the next number arrives", lambda: deliveries, channel)
            method, _, body = deliveries.pop(0)
            number = int(body) + 1
            channel.basic_publish("", queue, b"%d" % number)
            channel.basic_ack(method.delivery_tag)
            channel.tx_commit()

    def test_transaction_outlasts_update_of_secret(self):
        channel = self.start("rotated")
        channel.basic_publish("", "rotated", b"a")
        channel.connection.update_secret(self.servers.password, "rotation")
        channel.tx_commit()
        self.assertEqual(drain(channel, "rotated"), [b"a"])

    @quartet_only
    def test_wrong_secret_closes_connection(self):
        with self.assertRaisesRegex(AMQPError, str(NOT_ALLOWED)):
            self.connect().update_secret("wrong", "rotation")
