"""A real client of each protocol. Each connects over TLS, writes a value and reads it back."""

import asyncio
import logging
import re
import ssl
import uuid
from collections.abc import Callable
from pathlib import Path
from typing import Any

import boto3
import botocore.config
import confluent_kafka
import consul
import durable_streams
import grpc
import httpx
import nats
import pika
import redis
from pyetcd import etcdrpc

from .hosts import NAMES

CA_FILE = "cluster/admin/ca.pem"
TIMEOUT_SECONDS = 30
VALUE = b"blue"

# nats-py causes a warning each time it closes a TLS connection.
logging.getLogger("asyncio").setLevel(logging.ERROR)


def admin_token() -> str:
    return Path("cluster/admin/admin.token").read_text().strip()


def tls() -> ssl.SSLContext:
    context = ssl.create_default_context(cafile=CA_FILE)
    context.verify_flags |= ssl.VERIFY_X509_STRICT
    return context


def authorization(token: str | None) -> dict[str, str]:
    return {"authorization": f"Bearer {token}"} if token else {}


def https(token: str | None) -> httpx.Client:
    return httpx.Client(verify=tls(), headers=authorization(token), timeout=TIMEOUT_SECONDS)


def rest(host: str, token: str | None) -> None:
    with https(token) as client:
        for service in ("coordinator", "replica"):
            url = f"https://{host}:8080/{service}/v1/kv/rest"
            response = client.put(url, content=VALUE)
            assert response.is_success, f"{response.status_code} {response.text}"
        assert client.get(url, params={"consistency": "strong"}).content == VALUE
        client.get(f"https://{host}:8080/broker/v1/queues").raise_for_status()


def kafka(host: str, token: str | None) -> None:
    errors: list[object] = []
    settings: dict[str, Any] = {
        "bootstrap.servers": f"{host}:9092",
        "security.protocol": "SASL_SSL" if token else "SSL",
        "ssl.ca.location": CA_FILE,
        "error_cb": errors.append,
        "log_level": 0,
    }
    if token:
        settings |= {"sasl.mechanism": "PLAIN", "sasl.username": "app", "sasl.password": token}
    reports: list[object] = []
    producer = confluent_kafka.Producer(settings)
    producer.produce("kafka", VALUE, partition=0, on_delivery=lambda error, _: reports.append(error))
    producer.flush(TIMEOUT_SECONDS if token else 5)
    assert reports == [None], f"not delivered: {reports} {errors[:3]}"
    consumer = confluent_kafka.Consumer({**settings, "group.id": "app", "enable.auto.commit": False})
    consumer.assign([confluent_kafka.TopicPartition("kafka", 0, 0)])
    message = consumer.poll(TIMEOUT_SECONDS)
    assert message is not None and message.value() == VALUE, errors
    consumer.close()


def amqp(host: str, token: str | None) -> None:
    credentials = pika.PlainCredentials("guest", token or "guest")
    parameters = pika.ConnectionParameters(host, 5672, "/", credentials, ssl_options=pika.SSLOptions(tls(), host))
    with pika.BlockingConnection(parameters) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.queue_declare("amqp", durable=True)
        channel.basic_publish("", "amqp", VALUE)
        _, _, body = channel.basic_get("amqp", auto_ack=True)
        assert body == VALUE


def nats_core(host: str, token: str | None) -> None:
    async def fail(error: Exception) -> None:
        raise error

    async def exchange() -> None:
        options = {"allow_reconnect": False, "connect_timeout": TIMEOUT_SECONDS, "error_cb": fail}
        client = await nats.connect(f"tls://{host}:4222", tls=tls(), token=token, **options)
        subscription = await client.subscribe("nats")
        await client.publish("nats", VALUE)
        assert (await subscription.next_msg(TIMEOUT_SECONDS)).data == VALUE
        await client.close()

    asyncio.run(exchange())


def sqs(host: str, token: str | None) -> None:
    config = botocore.config.Config(region_name="us-east-1", retries={"total_max_attempts": 1})
    keys = {"aws_access_key_id": token or "any", "aws_secret_access_key": "any"}
    client = boto3.client("sqs", endpoint_url=f"https://{host}:7070", verify=CA_FILE, config=config, **keys)
    url = client.create_queue(QueueName="sqs")["QueueUrl"]
    client.send_message(QueueUrl=url, MessageBody=VALUE.decode())
    [message] = client.receive_message(QueueUrl=url, WaitTimeSeconds=20)["Messages"]
    assert message["Body"] == VALUE.decode()
    client.delete_message(QueueUrl=url, ReceiptHandle=message["ReceiptHandle"])


def streams(host: str, token: str | None) -> None:
    url = f"https://{host}:7070/streams/{uuid.uuid4()}"
    with https(token) as client:
        durable_streams.DurableStream.create(url, content_type="text/plain", client=client).append(VALUE)
        with durable_streams.stream(url, offset="-1", live=False, client=client) as response:
            assert response.read_bytes() == VALUE


def redis_sentinel(host: str, token: str | None) -> None:
    options: dict[str, Any] = {"ssl": True, "ssl_ca_certs": CA_FILE, "password": token, "retry": None}
    with redis.Redis(host, socket_timeout=TIMEOUT_SECONDS, **options) as sentinel:
        command: Any = sentinel.execute_command
        primary, port = command("SENTINEL", "get-master-addr-by-name", "main")
    with redis.Redis(primary.decode(), int(port), socket_timeout=TIMEOUT_SECONDS, **options) as client:
        client.set("redis", VALUE)
        assert client.get("redis") == VALUE


def etcd(host: str, token: str | None) -> None:
    options = {"metadata": list(authorization(token).items()), "timeout": TIMEOUT_SECONDS}
    with grpc.secure_channel(f"{host}:2379", grpc.ssl_channel_credentials(Path(CA_FILE).read_bytes())) as channel:
        keys = etcdrpc.KVStub(channel)
        keys.Put(etcdrpc.PutRequest(key=b"etcd", value=VALUE), **options)
        assert keys.Range(etcdrpc.RangeRequest(key=b"etcd"), **options).kvs[0].value == VALUE


def consul_kv(host: str, token: str | None) -> None:
    client = consul.Consul(host=host, port=8500, scheme="https", verify=CA_FILE, token=token)
    assert client.kv.put("consul", VALUE)
    _, entry = client.kv.get("consul", consistency="consistent")
    assert entry["Value"] == VALUE


Client = Callable[[str, str | None], None]

# Each client, with the error that it reports without a token. A Kafka broker only closes the connection.
CLIENTS: dict[Client, str] = {
    rest: "401",
    kafka: "not delivered.*ALL_BROKERS_DOWN",
    amqp: "ACCESS_REFUSED",
    nats_core: "Authorization Violation",
    sqs: "InvalidClientTokenId|InvalidSecurity|AccessDenied",
    streams: "401",
    redis_sentinel: "AuthenticationError",
    etcd: "UNAUTHENTICATED|user name is empty",
    consul_kv: "ACLPermissionDenied",
}


def expect_rejection(client: Client, host: str, token: str | None) -> None:
    try:
        client(host, token)
    except Exception as error:
        assert re.search(CLIENTS[client], f"{error!r} {error}"), f"{client.__name__} failed for another reason"
    else:
        raise AssertionError(f"{host} serves {client.__name__} without a valid token")


def check_clients() -> None:
    for client in CLIENTS:
        for host in NAMES:
            client(host, admin_token())
        expect_rejection(client, NAMES[0], None)
        print(f"{client.__name__} works over TLS on every host, and needs a token")
