"""The Kafka protocol with librdkafka, with its default timeouts and backoffs."""

from typing import Any

from confluent_kafka import Consumer, KafkaException, Producer

from ..cluster import NODES
from .client import Client

TOPIC = "kafka"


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
