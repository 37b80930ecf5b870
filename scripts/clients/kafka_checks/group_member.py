"""Consumes in a group with librdkafka, until the standard input ends.

The arguments are a name, the bootstrap servers, a token, the group, a topic, and the group protocol. A topic that
starts with `^` is a pattern. Each line of the output has the name, and then `record VALUE`, or one of `assigned`,
`revoked` and `lost` with `TOPIC:PARTITION`.
"""

import os
import sys
import threading
from collections.abc import Callable
from typing import Any

from confluent_kafka import Consumer, TopicPartition


def main(arguments: list[str]) -> None:
    name, servers, token, group, topic, protocol = arguments

    def write(event: str, subject: str) -> None:
        # Several members share the output, so each line must be one write.
        os.write(sys.stdout.fileno(), f"{name} {event} {subject}\n".encode())

    def report(event: str) -> Callable[[Consumer, list[TopicPartition]], None]:
        def callback(_: Consumer, partitions: list[TopicPartition]) -> None:
            for partition in partitions:
                write(event, f"{partition.topic}:{partition.partition}")

        return callback

    settings: dict[str, Any] = {
        "bootstrap.servers": servers,
        "security.protocol": "SASL_PLAINTEXT",
        "sasl.mechanism": "PLAIN",
        "sasl.username": "token",
        "sasl.password": token,
        "group.id": group,
        "group.protocol": protocol,
        "auto.offset.reset": "earliest",
        "auto.commit.interval.ms": 200,
        "socket.timeout.ms": 5000,
        "log_level": 2,
    }
    if protocol == "classic":
        settings |= {"partition.assignment.strategy": "cooperative-sticky", "heartbeat.interval.ms": 500}
    consumer = Consumer(settings)
    consumer.subscribe([topic], on_assign=report("assigned"), on_revoke=report("revoked"), on_lost=report("lost"))
    reader = threading.Thread(target=sys.stdin.read)
    reader.start()
    while reader.is_alive():
        message = consumer.poll(0.2)
        if message is not None and message.error():
            print(message.error(), file=sys.stderr)
        elif message is not None:
            write("record", (message.value() or b"").decode())
    consumer.close()


if __name__ == "__main__":
    main(sys.argv[1:])
