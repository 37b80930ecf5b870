"""pika with ten times the queues, channels, connections and messages of a usual application."""

from concurrent.futures import ThreadPoolExecutor

import pika

from .fixture import ClusterTest

QUEUES = 1000
CHANNELS = 1000
CONNECTIONS = 200
BACKLOG = 100_000
THREADS = 16


class Scale(ClusterTest):
    def test_backlog_is_delivered_in_order_without_prefetch_limit(self):
        _, follower = self.declare_replicated("backlog")
        bodies = [b"%0100d" % number for number in range(BACKLOG)]
        with self.connect(follower) as connection:
            channel = connection.channel()
            for body in bodies:
                channel.basic_publish("", "backlog", body)
        self.assertEqual(self.bodies(self.channel(follower), "backlog", BACKLOG), bodies)

    def test_broadcast_reaches_exclusive_queue_of_each_connection(self):
        channels = [self.channel(number % self.servers.size) for number in range(CONNECTIONS)]

        def bind(channel):
            queue = channel.queue_declare("", exclusive=True).method.queue
            channel.queue_bind(queue, "amq.fanout")
            return queue

        with ThreadPoolExecutor(THREADS) as pool:
            queues = list(pool.map(bind, channels))
            self.confirming_channel().basic_publish("amq.fanout", "", b"news")
            self.assertEqual(list(pool.map(self.bodies, channels, queues)), [[b"news"]] * CONNECTIONS)
            list(pool.map(lambda channel: channel.connection.close(), channels))
        for queue in queues:
            self.await_deletion(queue)

    def test_consumers_on_many_channels_share_queue(self):
        connection = self.connect(1)
        publisher = connection.channel()
        publisher.queue_declare("shared")
        deliveries = []
        for _ in range(CHANNELS):
            channel = connection.channel()
            channel.basic_qos(prefetch_count=2)
            deliveries.append(self.subscribe(channel, "shared"))
        for number in range(2 * CHANNELS):
            publisher.basic_publish("", "shared", b"%d" % number)
        self.poll_until("each consumer has two messages", lambda: set(map(len, deliveries)) == {2}, publisher)
        self.assertEqual(len({body for received in deliveries for _, _, body in received}), 2 * CHANNELS)

    def test_topic_exchange_routes_to_many_queues(self):
        def declare(thread):
            with pika.BlockingConnection(self.parameters(thread % self.servers.size)) as connection:
                channel = connection.channel()
                for number in range(thread, QUEUES, THREADS):
                    channel.queue_declare(f"tenant-{number}", durable=True)
                    for pattern in (f"tenant.{number}.*", "all.#"):
                        channel.queue_bind(f"tenant-{number}", "amq.topic", pattern)

        def consume(thread):
            with pika.BlockingConnection(self.parameters(thread % self.servers.size)) as connection:
                channel = connection.channel()
                for number in range(thread, QUEUES, THREADS):
                    self.assertEqual(self.bodies(channel, f"tenant-{number}", 2), [b"%d" % number, b"all"])

        with ThreadPoolExecutor(THREADS) as pool:
            list(pool.map(declare, range(THREADS)))
            with self.connect() as connection:
                channel = connection.channel()
                for number in range(QUEUES):
                    channel.basic_publish("amq.topic", f"tenant.{number}.created", b"%d" % number)
                channel.basic_publish("amq.topic", "all", b"all")
            list(pool.map(consume, range(THREADS)))
