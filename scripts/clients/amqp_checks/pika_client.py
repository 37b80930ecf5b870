"""Rounds of confirmed messages with pika; see `RoundChecks` in fixture.py."""

import itertools
import sys
from typing import Any

import pika
from pika.exceptions import NackError


def rounds(url: str, queue: str, size: int) -> None:
    connection = pika.BlockingConnection(pika.URLParameters(url))
    missing: set[bytes] = set()

    def on_message(channel: Any, method: Any, _properties: Any, body: bytes) -> None:
        missing.discard(body)
        channel.basic_ack(method.delivery_tag)

    connection.channel().basic_consume(queue, on_message)
    publisher = connection.channel()
    publisher.confirm_delivery()
    for first in itertools.count(step=size):
        bodies = [b"%d" % number for number in range(first, first + size)]
        missing.update(bodies)
        while bodies:
            try:
                publisher.basic_publish("", queue, bodies[-1], mandatory=True)
                bodies.pop()
            except NackError:
                connection.sleep(0.05)
        while missing:
            connection.process_data_events(1)
        print("round", flush=True)


if __name__ == "__main__":
    _, _mode, server_url, queue_name, round_size = sys.argv
    rounds(server_url, queue_name, int(round_size))
