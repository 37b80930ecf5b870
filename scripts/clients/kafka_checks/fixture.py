import unittest

from confluent_kafka import Consumer, KafkaException, Producer
from confluent_kafka.admin import AdminClient, NewTopic
from qa.servers import TIMEOUT_SECONDS, wait_until

from .cluster import Cluster


class ClusterTest(unittest.TestCase):
    """Tests that share one cluster, with helpers for librdkafka."""

    @classmethod
    def new_cluster(cls):
        return Cluster()

    @classmethod
    def setUpClass(cls):
        cls.cluster = cls.new_cluster()
        cls.addClassCleanup(cls.cluster.close)
        cls.cluster.start()

    def config(self, **settings):
        named = {name.replace("_", "."): value for name, value in settings.items()}
        return {"bootstrap.servers": self.cluster.bootstrap, "log_level": 2} | named

    def admin(self, **settings):
        # A request is abandoned when its client is collected.
        client = AdminClient(self.config(**settings))
        self.addCleanup(client.poll, 0)
        return client

    def create(self, topic, partitions, config=None):
        result(self.admin().create_topics([NewTopic(topic, partitions, config=config or {})]))

    def produce(self, topic, records, **settings):
        """Each record is the keyword arguments of `produce`. Returns the delivery reports."""
        producer, reports = Producer(self.config(**settings)), []
        for record in records:
            producer.produce(topic, on_delivery=lambda _, message: reports.append(message), **record)
        self.assertEqual(producer.flush(TIMEOUT_SECONDS), 0)
        return reports

    def consumer(self, group, *topics, **settings):
        consumer = Consumer(self.config(**{"group_id": group, "auto_offset_reset": "earliest"} | settings))
        self.addCleanup(consumer.close)
        if topics:
            consumer.subscribe(list(topics))
        return consumer

    def consume(self, consumer, count):
        messages = []

        def has_all():
            messages.extend(consumer.consume(count - len(messages), 0.1))
            self.assertEqual([message.error() for message in messages if message.error()], [])
            return len(messages) == count

        wait_until(f"the consumer has {count} records", has_all)
        return messages

    def error_of(self, futures):
        with self.assertRaises(KafkaException) as raised:
            result(futures)
        return raised.exception.args[0].name()

    def assert_group_has_consumed(self, group, count):
        described = self.cluster.rest("GET", f"consumer-groups/{group}")
        self.assertEqual((sum(it["committed"] for it in described["offsets"]), described["lag"]), (count, 0))


def result(futures):
    """Waits for the only result of an administrative request."""
    (future,) = futures.values()
    return future.result(TIMEOUT_SECONDS)
