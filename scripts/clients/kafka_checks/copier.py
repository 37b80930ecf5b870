"""Copies `app.input` to the topics NAME.a and NAME.b exactly once, with librdkafka.

Usage: copier.py BOOTSTRAP TOKEN NAME. NAME is also the group and the transactional ID. The program exits after an error
that needs a new producer. java/Copier.java and go/copier do the same.
"""

import sys
from typing import Any

from confluent_kafka import Consumer, KafkaException, Message, Producer, TopicPartition

RECORDS_PER_TRANSACTION = 10


def copy(producer: Producer, consumer: Consumer, name: str, messages: list[Message]) -> None:
    producer.begin_transaction()
    positions = {}
    for message in messages:
        for suffix in ("a", "b"):
            producer.produce(f"{name}.{suffix}", message.value(), partition=message.partition())
        positions[message.partition()] = message.offset() + 1
    offsets = [TopicPartition("app.input", partition, offset) for partition, offset in positions.items()]
    producer.send_offsets_to_transaction(offsets, consumer.consumer_group_metadata())
    while True:
        try:
            return producer.commit_transaction()
        except KafkaException as exception:
            if not exception.args[0].retriable():
                raise


def main(bootstrap: str, token: str, name: str) -> None:
    config: dict[str, Any] = {
        "bootstrap.servers": bootstrap,
        "security.protocol": "SASL_PLAINTEXT",
        "sasl.mechanism": "PLAIN",
        "sasl.username": "app",
        "sasl.password": token,
        "log_level": 2,
    }
    # With the default strategy, librdkafka can hang after all brokers were down; see docs/reference/broker/kafka.md.
    producer = Producer(config | {"transactional.id": name, "linger.ms": 0, "metadata.recovery.strategy": "none"})
    producer.init_transactions()
    member = {"group.id": name, "group.instance.id": name, "enable.auto.commit": False, "auto.offset.reset": "earliest"}
    consumer = Consumer(config | member)
    consumer.subscribe(["app.input"])
    while True:
        messages = [message for message in consumer.consume(RECORDS_PER_TRANSACTION, 0.02) if not message.error()]
        if messages:
            copy(producer, consumer, name, messages)


if __name__ == "__main__":
    main(*sys.argv[1:])
