"""Writes through the protocol ports that deploy/compose.yaml publishes, and reads the data through the other nodes.

The only argument is a name for the topics, queues and keys, which no earlier run may have used.
"""

import socket
import sys
import time
from contextlib import suppress
from functools import partial

from qa.compatibility.protocols import amqp, kafka, nats, redis
from qa.compatibility.protocols.kafka_encoding import Record
from qa.containers import dns
from qa.containers.checks import eventually, expect
from qa.servers import request

KAFKA_PORTS = (9092, 19092, 29092)
AMQP_PORTS = (5672, 15673, 25673)
NATS_PORTS = (4222, 14222, 24222)
REDIS_PORTS = (6379, 16479, 26479)
CONSUL_PORTS = (8500, 18500, 28500)
DNS_PORTS = (8600, 18600, 28600)


def check_kafka(name: str) -> None:
    partition = kafka.Partition(name, 0)

    def create_topic() -> None:
        # An earlier attempt may have created the topic.
        with suppress(kafka.KafkaError):
            kafka.create_topic(KAFKA_PORTS[0], name, 1, {})
        kafka.leader_port(KAFKA_PORTS[0], partition)

    def expect_records(port: int) -> None:
        # A retry may have produced a record twice.
        values = {record.value for record in kafka.fetch_all(port, partition)}
        expect(f"Kafka records through port {port}", values, set(map(str, KAFKA_PORTS)))

    eventually(create_topic)
    for port in KAFKA_PORTS:
        record = Record(key=None, value=str(port), timestamp=int(time.time() * 1000))
        eventually(partial(kafka.produce, port, partition, [record]))
    for port in KAFKA_PORTS:
        eventually(partial(expect_records, port))


def check_amqp(name: str) -> None:
    def transfer(publisher_port: int, consumer_port: int) -> None:
        body = str(publisher_port).encode()
        queue = f"{name}-{publisher_port}"
        with amqp.connect(publisher_port) as channel:
            channel.declare_queue(queue)
            channel.publish("", queue, amqp.properties("text/plain", {}), body)
        with amqp.connect(consumer_port) as channel:
            message = channel.get(queue)
            expect(f"AMQP message through port {consumer_port}", message and message.body, body)

    for index, port in enumerate(AMQP_PORTS):
        eventually(partial(transfer, port, AMQP_PORTS[index - 1]))


def check_nats(name: str) -> None:
    def deliver(publisher: nats.Connection, subscriber: nats.Connection) -> None:
        publisher.publish(name, b"value")
        publisher.flush()
        expect("NATS messages from another broker", {message.payload for message in subscriber.flush()}, {b"value"})

    for index, port in enumerate(NATS_PORTS):
        with nats.connect(port) as publisher, nats.connect(NATS_PORTS[index - 1]) as subscriber:
            subscriber.subscribe(name, 1)
            # A message is dropped until the subscription has reached the publisher's broker.
            eventually(partial(deliver, publisher, subscriber))


def check_redis(name: str) -> None:
    def write_to_primary(sentinel_port: int) -> None:
        primary = redis.call(sentinel_port, 0, "SENTINEL", "get-master-addr-by-name", "main")
        expect(f"Sentinel at port {sentinel_port} knows a primary", primary is not None, True)
        _host, port = primary
        redis.call(int(port), 0, "SET", name, sentinel_port)

    def expect_value(port: int, value: str) -> None:
        expect(f"Redis value through port {port}", redis.call(port, 0, "GET", name), value)

    for port in REDIS_PORTS:
        eventually(partial(write_to_primary, port))
        eventually(partial(expect_value, port, str(port)))


def check_consul(name: str) -> None:
    addresses = [f"10.0.0.{number + 1}" for number in range(len(CONSUL_PORTS))]

    def register(port: int, address: str) -> None:
        instance = {"ID": f"{name}-{port}", "Name": name, "Address": address, "Port": 80}
        response = request(port, "PUT", "/v1/agent/service/register", instance)
        expect(f"status of a registration through port {port}", response.status, 200)

    def expect_addresses(port: int, transport: socket.SocketKind) -> None:
        resolved = dns.resolve(("127.0.0.1", port), transport, name)
        expect(f"DNS answers through port {port} ({transport.name})", sorted(resolved), addresses)

    for port, address in zip(CONSUL_PORTS, addresses, strict=True):
        eventually(partial(register, port, address))
    for port in DNS_PORTS:
        for transport in (socket.SOCK_DGRAM, socket.SOCK_STREAM):
            eventually(partial(expect_addresses, port, transport))


def main() -> None:
    name = sys.argv[1]
    check_kafka(name)
    check_amqp(name)
    check_nats(name)
    check_redis(name)
    check_consul(name)


if __name__ == "__main__":
    main()
