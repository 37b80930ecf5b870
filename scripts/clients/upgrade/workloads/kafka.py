"""The Kafka protocol with librdkafka."""

from collections.abc import Iterator, Sequence
from typing import Any

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from qa.servers import wait_until

from ..deployment import WAIT_SECONDS
from ..history import Guarantee, find_violations
from ..load import Reader, Workload

POLL_SECONDS = 0.5


class Topic(Workload):
    """An idempotent producer that compresses its batches, and a consumer group. The library chooses the brokers."""

    # A rebalance redelivers the records after the committed offset. The log itself must have no duplicates.
    guarantee = Guarantee.AT_LEAST_ONCE_IN_ORDER

    def prepare(self) -> None:
        self.settings: dict[str, Any] = {
            "bootstrap.servers": ",".join(self.addresses),
            "security.protocol": "SASL_PLAINTEXT",
            "sasl.mechanism": "PLAIN",
            "sasl.username": "upgrade",
            "sasl.password": self.token,
            "reconnect.backoff.max.ms": 1000,
            "log_level": 2,
        }
        admin = AdminClient(self.settings)
        admin.create_topics([NewTopic(self.name, 1)])[self.name].result(WAIT_SECONDS)
        self.producer = Producer(self.settings | {"enable.idempotence": True, "compression.type": "gzip"})
        self.consumer = Consumer(self.settings | {"group.id": self.name, "auto.offset.reset": "earliest"})
        self.consumer.subscribe([self.name])

    def write(self, address: str, number: int) -> None:
        reports = []
        # The library sends a batch uncompressed unless compression makes it smaller.
        value = str(number).ljust(200)
        self.producer.produce(self.name, value, on_delivery=lambda error, _message: reports.append(error))
        self.producer.flush(WAIT_SECONDS)
        if reports != [None]:
            raise AssertionError(f"record {number} was not acknowledged: {reports}")

    def reader_addresses(self) -> Sequence[str]:
        return ["the consumer group"]

    def read(self, reader: Reader) -> Iterator[int]:
        return poll(self.consumer)

    def read_stored(self, address: str, count: int) -> list[int]:
        consumer = Consumer(
            self.settings | {"bootstrap.servers": address, "group.id": "-", "enable.auto.commit": False}
        )
        consumer.assign([TopicPartition(self.name, 0, 0)])
        numbers: list[int] = []

        def has_last_number() -> bool:
            numbers.extend(poll(consumer))
            return count - 1 in numbers

        wait_until("a new consumer has the last record", has_last_number, WAIT_SECONDS)
        consumer.close()
        if violations := find_violations(numbers, count, Guarantee.EXACTLY_ONCE_IN_ORDER):
            raise AssertionError(f"the log of {self.name}: {violations}")
        return numbers


def poll(consumer: Consumer) -> Iterator[int]:
    for message in consumer.consume(1000, POLL_SECONDS):
        if message.error():
            raise KafkaException(message.error())
        yield int(message.value())
