"""Consumers with pika: prefetch, single gets, timeouts, and the rules for several consumers of a queue."""

from .fixture import ClusterTest, quartet_only

ACCESS_REFUSED = 403
PRECONDITION_FAILED = 406


def payloads(deliveries):
    return [body for _, _, body in deliveries]


class Consumers(ClusterTest):
    def fill(self, queue, bodies, arguments=None):
        channel = self.confirming_channel()
        channel.queue_declare(queue, durable=True, arguments=arguments)
        for body in bodies:
            channel.basic_publish("", queue, body)
        return channel

    def ready(self, channel, queue):
        return channel.queue_declare(queue, passive=True).method.message_count

    def test_global_prefetch_is_shared_by_queues_and_starves_none(self):
        queues = ["global-a", "global-b", "global-c"]
        for queue in queues:
            self.fill(queue, [queue.encode()] * 100)
        channel = self.channel(1)
        channel.basic_qos(prefetch_count=2, global_qos=True)
        unacked, seen = [], []
        for queue in queues:
            channel.basic_consume(queue, lambda _, method, __, body: unacked.append((method.delivery_tag, body)))
        for _ in range(90):
            self.poll_until("the channel has two messages", lambda: len(unacked) >= 2, channel)
            self.assertEqual(len(unacked), 2)
            tag, body = unacked.pop(0)
            seen.append(body.decode())
            channel.basic_ack(tag)
        self.assertEqual(set(seen), set(queues))

    @quartet_only
    def test_raised_prefetch_applies_to_running_consumer(self):
        self.fill("raised", [b"1", b"2", b"3", b"4"])
        channel = self.channel(1)
        channel.basic_qos(prefetch_count=1)
        deliveries = self.subscribe(channel, "raised")
        self.poll_until("one message arrives", lambda: deliveries, channel)
        channel.basic_qos(prefetch_count=3)
        self.poll_until("three messages arrive", lambda: len(deliveries) == 3, channel)
        self.assertEqual(self.ready(channel, "raised"), 1)

    def test_get_follows_requeue_and_ends_with_channel(self):
        self.fill("gets", [b"1", b"2", b"3"])
        channel = self.channel(2)
        method, _, body = channel.basic_get("gets")
        self.assertEqual((body, method.message_count), (b"1", 2))
        channel.basic_nack(method.delivery_tag)
        method, _, body = channel.basic_get("gets")
        self.assertEqual((body, method.redelivered), (b"1", True))
        self.assertEqual(channel.basic_get("gets", auto_ack=True)[2], b"2")
        channel.close()
        self.assertEqual(self.bodies(self.channel(), "gets", 2), [b"1", b"3"])
        self.assertIsNone(self.channel(1).basic_get("gets")[0])

    def test_exclusive_consumer_excludes_consumer_on_other_broker(self):
        self.fill("exclusive", [])
        self.subscribe(self.channel(1), "exclusive", exclusive=True)
        with self.assert_channel_error(ACCESS_REFUSED):
            self.subscribe(self.channel(2), "exclusive")

    def test_single_active_consumer_is_succeeded_after_close(self):
        publisher = self.fill("single", [], {"x-single-active-consumer": True})
        first, second = self.channel(1), self.channel(2)
        active, waiting = self.subscribe(first, "single"), self.subscribe(second, "single")
        for body in (b"1", b"2", b"3"):
            publisher.basic_publish("", "single", body)
        self.poll_until("the first consumer has all messages", lambda: len(active) == 3, first, second)
        self.assertEqual(waiting, [])
        first.connection.close()
        self.poll_until("the second consumer has all messages", lambda: len(waiting) == 3, second)
        self.assertEqual(payloads(waiting), [b"1", b"2", b"3"])

    def test_higher_priority_receives_first(self):
        publisher = self.fill("ranked", [])
        low, high = self.channel(1), self.channel(2)
        high.basic_qos(prefetch_count=2)
        spare = self.subscribe(low, "ranked")
        preferred = self.subscribe(high, "ranked", arguments={"x-priority": 5})
        for body in (b"1", b"2", b"3"):
            publisher.basic_publish("", "ranked", body)
        self.poll_until("all messages arrive", lambda: len(spare) + len(preferred) == 3, low, high)
        self.assertEqual((payloads(preferred), payloads(spare)), ([b"1", b"2"], [b"3"]))

    def test_consumer_that_does_not_read_leaves_backlog_to_others(self):
        publisher = self.fill("unread", [])
        self.subscribe(self.channel(1), "unread", auto_ack=True)
        for _ in range(200):
            publisher.basic_publish("", "unread", bytes(512 * 1024))
        self.assertEqual(len(self.receive(self.channel(2), "unread", 100)), 100)

    @quartet_only
    def test_ack_timeout_closes_channel_and_returns_message(self):
        self.fill("timed", [b"1"], {"x-consumer-timeout": 1000})
        channel = self.channel(1)
        channel.basic_consume("timed", lambda *_: None)
        with self.assert_channel_error(PRECONDITION_FAILED):
            channel.start_consuming()
        method, _, _ = self.receive(self.channel(2), "timed")[0]
        self.assertTrue(method.redelivered)
