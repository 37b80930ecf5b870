"""Logs in to each protocol through its Service in deploy/kubernetes, and follows the addresses that the pods advertise.

The only argument is a token with the role `admin`.
"""

import socket
import sys
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from http import HTTPStatus
from http.client import HTTPConnection
from typing import Any

from qa.compatibility.protocols import amqp, kafka, nats, redis
from qa.compatibility.protocols.kafka_encoding import Reader, array, blob, string
from qa.containers import dns
from qa.containers.checks import eventually, expect
from qa.servers import TIMEOUT_SECONDS

BROKERS = "broker-client.quartet"
COORDINATORS = "coordinator-client.quartet"
REPLICAS = "replica-client.quartet"
BROKER_PODS = [f"broker-{number}.broker.quartet.svc" for number in range(3)]


def connect(host: str, port: int) -> socket.socket:
    return socket.create_connection((host, port), TIMEOUT_SECONDS)


def list_kafka_brokers(host: str, port: int, token: str) -> list[tuple[str, int]]:
    def read_broker(response: Reader) -> tuple[str, int]:
        _node_id = response.int32()
        return response.string(), response.int32()

    with connect(host, port) as connection:
        kafka.check_error(kafka.exchange(connection, kafka.Api.SASL_HANDSHAKE, string("PLAIN")))
        credentials = blob(f"\0client\0{token}".encode())
        kafka.check_error(kafka.exchange(connection, kafka.Api.SASL_AUTHENTICATE, credentials))
        metadata = kafka.exchange(connection, kafka.Api.METADATA, array([]))
    return sorted(metadata.array(partial(read_broker, metadata)))


def check_kafka(token: str) -> None:
    brokers = [(pod, 9092) for pod in BROKER_PODS]
    for host, port in [(BROKERS, 9092), *brokers]:
        expect(f"Kafka brokers according to {host}", list_kafka_brokers(host, port, token), brokers)


def check_amqp(token: str) -> None:
    body = uuid.uuid4().hex.encode()
    with connect(BROKERS, 5672) as connection:
        channel = amqp.Channel(connection)
        with channel.input:
            channel.open("/", password=token)
            channel.declare_queue("amqp")
            channel.publish("", "amqp", amqp.properties("text/plain", {}), body)
            bodies = []
            while message := channel.get("amqp"):
                bodies.append(message.body)
                channel.ack(message)
            channel.close()
    expect("the AMQP queue has the published message", body in bodies, True)


@contextmanager
def connect_nats(host: str, token: str) -> Iterator[nats.Connection]:
    with connect(host, 4222) as stream:
        connection = nats.Connection(stream)
        with connection.input:
            connection.log_in(auth_token=token)
            yield connection


def check_nats(token: str) -> None:
    with connect_nats(BROKERS, token) as connection:
        connection.subscribe("nats", 1)
        connection.publish("nats", b"value")
        expect("the NATS message", connection.receive().payload, b"value")
    for pod in BROKER_PODS:
        with connect_nats(pod, token) as connection:
            other_brokers = {f"{other}:4222" for other in BROKER_PODS if other != pod}
            advertised = set(connection.info.get("connect_urls", []))
            expect(f"NATS addresses that {pod} does not advertise", other_brokers - advertised, set())


def call_redis(host: str, port: int, token: str, *command: str) -> Any:
    with connect(host, port) as connection, connection.makefile("rb") as replies:
        connection.sendall(redis.encode("AUTH", token) + redis.encode(*command))
        redis.read_reply(replies)
        return redis.read_reply(replies)


def check_redis(token: str) -> None:
    primary = call_redis(REPLICAS, 6379, token, "SENTINEL", "get-master-addr-by-name", "main")
    expect("Sentinel knows a primary", primary is not None, True)
    host, port = primary
    expect(f"the reply of {host} to SET", call_redis(host, int(port), token, "SET", "redis", "value"), "OK")


def check_consul(token: str) -> None:
    connection = HTTPConnection(COORDINATORS, 8500, timeout=TIMEOUT_SECONDS)
    instance = '{"Name": "web", "Address": "10.0.0.1", "Port": 80}'
    connection.request("PUT", "/v1/agent/service/register", instance, {"x-consul-token": token})
    status = connection.getresponse().status
    connection.close()
    expect("the status of a Consul registration", status, HTTPStatus.OK)
    for transport in (socket.SOCK_DGRAM, socket.SOCK_STREAM):
        expect(f"DNS answers ({transport.name})", dns.resolve((COORDINATORS, 8600), transport, "web"), ["10.0.0.1"])


def main() -> None:
    token = sys.argv[1]
    for check in (check_kafka, check_amqp, check_nats, check_redis, check_consul):
        eventually(partial(check, token))


if __name__ == "__main__":
    main()
