"""AMQP 0-9-1 with pika."""

from collections.abc import Iterator, Sequence

import pika
from pika.exceptions import AMQPError

from ..history import Guarantee
from ..load import Reader, Workload


class Queue(Workload):
    """Publishes with confirms. The queue has one consumer, because competing consumers see no common order."""

    guarantee = Guarantee.AT_LEAST_ONCE_IN_ORDER
    is_consuming = True
    transient_errors = (AMQPError, OSError)

    def connect(self, address: str) -> pika.BlockingConnection:
        return pika.BlockingConnection(pika.URLParameters(f"amqp://guest:{self.token}@{address}"))

    def prepare(self) -> None:
        with self.connect(self.addresses[0]) as connection:
            channel = connection.channel()
            channel.queue_declare(self.name, durable=True)
            channel.queue_bind(self.name, "amq.direct", self.name)

    def write(self, address: str, number: int) -> None:
        with self.connect(address) as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            channel.basic_publish("amq.direct", self.name, b"%d" % number, mandatory=True)

    def reader_addresses(self) -> Sequence[str]:
        return self.addresses[:1]

    def read(self, reader: Reader) -> Iterator[int]:
        with self.connect(reader.address) as connection:
            channel = connection.channel()
            for method, _properties, body in channel.consume(self.name):
                number = int(body)
                if method.redelivered and number not in reader.received:
                    # Its place in the output shows which restart has delayed a number.
                    print(f"{self.name}: {number} is redelivered", flush=True)
                    self.redelivered.add(number)
                yield number
                channel.basic_ack(method.delivery_tag)
