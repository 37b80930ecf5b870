"""The SQS API with boto3, without its retries, which would hide errors."""

from typing import Any

import boto3
from botocore.config import Config

from ..cluster import Node
from .client import TIMEOUT_SECONDS, Client


class Queue(Client):
    protocol = "SQS"

    def prepare(self) -> None:
        # Creating a client takes so long that it would show as a pause.
        self.clients = {node: self.create_client(node) for node in self.nodes}
        self.queue_url = self.clients[self.nodes[0]].create_queue(QueueName="sqs")["QueueUrl"]

    def create_client(self, node: Node) -> Any:
        timeouts = {"connect_timeout": TIMEOUT_SECONDS, "read_timeout": TIMEOUT_SECONDS}
        return boto3.client(
            "sqs",
            endpoint_url=node.url,
            region_name="us-east-1",
            aws_access_key_id=self.cluster.token,
            aws_secret_access_key="unused",
            config=Config(retries={"total_max_attempts": 1}, **timeouts),
        )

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
