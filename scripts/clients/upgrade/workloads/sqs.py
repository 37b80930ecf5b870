"""The SQS API with boto3."""

from collections.abc import Iterator
from typing import Any

import boto3
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError

from ..history import Guarantee
from ..load import Reader, Workload
from .broker import ACK_DEADLINE_SECONDS, POLL_SECONDS


class FifoQueue(Workload):
    """One message group with competing consumers."""

    guarantee = Guarantee.AT_LEAST_ONCE_IN_ORDER
    is_consuming = True
    transient_errors = (BotoCoreError, ClientError)

    def prepare(self) -> None:
        self.clients = {address: self.connect(address) for address in self.addresses}
        attributes = {"FifoQueue": "true", "VisibilityTimeout": str(ACK_DEADLINE_SECONDS)}
        created = self.clients[self.addresses[0]].create_queue(QueueName=f"{self.name}.fifo", Attributes=attributes)
        self.queue_url = created["QueueUrl"]

    def connect(self, address: str) -> Any:
        return boto3.client(
            "sqs",
            endpoint_url=f"http://{address}",
            region_name="us-east-1",
            aws_access_key_id=self.token,
            aws_secret_access_key="unused",
            config=Config(retries={"total_max_attempts": 1}),
        )

    def write(self, address: str, number: int) -> None:
        body = str(number)
        self.clients[address].send_message(
            QueueUrl=self.queue_url, MessageBody=body, MessageGroupId="numbers", MessageDeduplicationId=body
        )

    def read(self, reader: Reader) -> Iterator[int]:
        client = self.clients[reader.address]
        batch = client.receive_message(QueueUrl=self.queue_url, MaxNumberOfMessages=10, WaitTimeSeconds=POLL_SECONDS)
        for message in batch.get("Messages", []):
            yield int(message["Body"])
            client.delete_message(QueueUrl=self.queue_url, ReceiptHandle=message["ReceiptHandle"])
