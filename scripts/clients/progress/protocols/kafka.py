"""The Kafka protocol with librdkafka, with its default timeouts and backoffs."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition

from ..cluster import NODES, Cluster
from .client import FAN_OUT_TIMEOUT_SECONDS, Client, Deliver

TOPIC = "kafka"
TRANSACTION_TOPIC = "transactions"


class KafkaClient(Client):
    """Each client has one partition of the topic. The library retries by itself, so an outage is a long operation."""

    fails_over = True

    def connected_node(self) -> None:
        return None

    def prepare(self) -> None:
        self.nodes[0].admin.call("PUT", f"/v1/topics/{TOPIC}", {"partitions": NODES})

    def settings(self) -> dict[str, Any]:
        return {
            "bootstrap.servers": ",".join(node.address("kafka") for node in self.nodes),
            "security.protocol": "SASL_PLAINTEXT",
            "sasl.mechanism": "PLAIN",
            "sasl.username": self.name,
            "sasl.password": self.cluster.token,
            "log_level": 0,
        }


class TopicProducer(KafkaClient):
    protocol = "Kafka producer"

    def connect(self) -> None:
        self.producer = Producer(self.settings() | {"enable.idempotence": True})

    def write(self) -> None:
        reports = []
        self.producer.produce(
            TOPIC, self.value, partition=self.home, on_delivery=lambda error, _: reports.append(error)
        )
        self.producer.flush()
        if reports != [None]:
            raise KafkaException(*reports)

    def close(self) -> None:
        self.producer.purge()


class GroupConsumer(KafkaClient):
    """The only member of its group. It waits for the records of one producer, so its pauses include the producer's."""

    protocol = "Kafka consumer"
    measures_writes = False

    def connect(self) -> None:
        self.consumer = Consumer(self.settings() | {"group.id": self.name})
        self.consumer.subscribe([TOPIC])

    def read(self) -> None:
        has_advanced = False
        while (message := self.consumer.poll(0 if has_advanced else -1)) is not None or not has_advanced:
            if message is None:
                continue
            if message.error():
                raise KafkaException(message.error())
            has_advanced |= message.partition() == self.home

    def close(self) -> None:
        self.consumer.close()


class Transactions(KafkaClient):
    """Each transaction has a record and an offset of the client's own group."""

    protocol = "Kafka transactions"
    measures_writes = False

    def prepare(self) -> None:
        self.nodes[0].admin.call("PUT", f"/v1/topics/{TRANSACTION_TOPIC}", {"partitions": NODES})

    def connect(self) -> None:
        self.consumer = Consumer(self.settings() | {"group.id": self.name})
        self.producer = Producer(self.settings() | {"transactional.id": self.name})
        self.producer.init_transactions()

    def write(self) -> None:
        self.producer.begin_transaction()
        self.producer.produce(TRANSACTION_TOPIC, self.value, partition=self.home)
        offsets = [TopicPartition(TRANSACTION_TOPIC, self.home, self.sequence)]
        self.producer.send_offsets_to_transaction(offsets, self.consumer.consumer_group_metadata())
        self.producer.commit_transaction()

    def close(self) -> None:
        self.consumer.close()


@contextmanager
def fan_out(cluster: Cluster, count: int) -> Iterator[Deliver]:
    """Assigns one partition to all consumers."""
    client = TopicProducer(cluster, 0, reads=False)
    client.prepare()
    producer = Producer(client.settings() | {"message.max.bytes": 2 << 20})
    consumers = [
        Consumer(client.settings() | {"group.id": "fan-out", "enable.auto.commit": False}) for _ in range(count)
    ]
    for consumer in consumers:
        consumer.assign([TopicPartition(TOPIC, 0, 0)])

    def deliver(payload: bytes) -> Iterator[bool]:
        producer.produce(TOPIC, payload, partition=0)
        producer.flush(FAN_OUT_TIMEOUT_SECONDS)
        for consumer in consumers:
            message = consumer.poll(FAN_OUT_TIMEOUT_SECONDS)
            if message is None:
                raise TimeoutError("a consumer has not received the record")
            yield message.value() == payload

    if not all(deliver(b"first")):
        raise RuntimeError("a consumer has not started to fetch")
    yield deliver
    for consumer in consumers:
        consumer.close()
