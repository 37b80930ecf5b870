"""The SQS API with boto3, without its retries, which would hide errors."""

from contextlib import AbstractContextManager
from typing import Any

import boto3
from botocore.config import Config
from qa.growth.client import concurrently

from ..cluster import TOPIC, Cluster, Node
from .client import FAN_OUT_TIMEOUT_SECONDS, TIMEOUT_SECONDS, Client, Deliver, long_polls

MAX_WAIT_SECONDS = 20
FAN_OUT_POLLS = 3


def create_client(cluster: Cluster, node: Node, **options: int) -> Any:
    return boto3.client(
        "sqs",
        endpoint_url=node.url,
        region_name="us-east-1",
        aws_access_key_id=cluster.token,
        aws_secret_access_key="unused",
        config=Config(retries={"total_max_attempts": 1}, connect_timeout=TIMEOUT_SECONDS, **options),
    )


class Queue(Client):
    protocol = "SQS"

    def prepare(self) -> None:
        # Creating a client takes so long that it would show as a pause.
        self.clients = {node: create_client(self.cluster, node, read_timeout=TIMEOUT_SECONDS) for node in self.nodes}
        self.queue_url = self.clients[self.nodes[0]].create_queue(QueueName="sqs")["QueueUrl"]

    def connect(self) -> None:
        self.sqs = self.clients[self.nodes[0]]

    def write(self) -> None:
        self.sqs.send_message(QueueUrl=self.queue_url, MessageBody=self.value.decode())

    def read(self) -> None:
        """The clients share the queue. Each receives once after each of its sends, so a message is always ready."""
        batch = self.sqs.receive_message(QueueUrl=self.queue_url, WaitTimeSeconds=TIMEOUT_SECONDS - 1)
        if not batch.get("Messages"):
            raise TimeoutError("the queue has not delivered an acknowledged message")
        self.sqs.delete_message(QueueUrl=self.queue_url, ReceiptHandle=batch["Messages"][0]["ReceiptHandle"])

    def close(self) -> None:
        self.sqs.close()


def fan_out(cluster: Cluster, count: int) -> AbstractContextManager[Deliver]:
    """Polls queues to which a topic forwards through an exchange."""
    admin = cluster.nodes[0].admin
    options = {"read_timeout": FAN_OUT_TIMEOUT_SECONDS, "max_pool_connections": count}
    clients = {node: create_client(cluster, node, **options) for node in cluster.nodes}
    urls: dict[int, str] = {}

    def create(number: int) -> None:
        queue = f"fan-out-{number}"
        urls[number] = clients[cluster.nodes[0]].create_queue(QueueName=queue)["QueueUrl"]
        admin.call("POST", "/v1/exchanges/fan-out/bindings", {"destination": queue})

    def poll(number: int, node: Node) -> bytes:
        for _ in range(FAN_OUT_POLLS):
            batch = clients[node].receive_message(QueueUrl=urls[number], WaitTimeSeconds=MAX_WAIT_SECONDS)
            if batch.get("Messages"):
                return str(batch["Messages"][0]["Body"]).encode()
        raise TimeoutError(f"queue {number} has not delivered the message")

    def publish(payload: bytes) -> bytes:
        admin.call("POST", f"{TOPIC}/messages", payload, {"content-type": "text/plain"})
        return payload

    admin.call("PUT", "/v1/exchanges/fan-out", {"type": "fanout"})
    concurrently(count, create)
    admin.call("PUT", f"{TOPIC}/subscriptions/fan-out", {"start": "latest", "forward": {"exchange": "fan-out"}})
    return long_polls(cluster, count, poll, publish)
