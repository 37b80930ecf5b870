"""The SQS API, in its JSON protocol."""

import json
from functools import partial
from typing import Any

from .. import payloads
from ..driver import Client, expect, retry
from ..http1 import Http1
from ..plan import Load

ATTRIBUTES = {"user": {"DataType": "String", "StringValue": "alice"}}


class Sqs:
    def __init__(self, client: Client) -> None:
        # The broker takes the access key as the token, and does not verify the signature.
        credential = f"{client.cluster.token or 'training'}/20260915/us-east-1/sqs/aws4_request"
        signature = f"SignedHeaders=content-type;host;x-amz-date;x-amz-target, Signature={'5d67' * 16}"
        headers = {
            "Content-Type": "application/x-amz-json-1.0",
            "User-Agent": "Boto3/1.40.0 md/Botocore#1.40.0 ua/2.1 os/linux lang/python#3.13",
            "X-Amz-Date": "20260915T081231Z",
            "Authorization": f"AWS4-HMAC-SHA256 Credential={credential}, {signature}",
        }
        self.http = Http1(client, headers=headers)

    async def call(self, action: str, **parameters: Any) -> Any:
        target = {"X-Amz-Target": f"AmazonSQS.{action}"}
        response = await self.http.call("POST", "/", json.dumps(parameters).encode(), target)
        result = response.json()
        expect(f"the failed entries of {action}", result.get("Failed", []), [])
        return result


async def messages(client: Client) -> None:
    sqs = Sqs(client)
    queue = await retry(partial(sqs.call, "CreateQueue", QueueName="sqs", Attributes={"VisibilityTimeout": "600"}))
    call = partial(sqs.call, QueueUrl=queue["QueueUrl"])
    for number in client.rounds:
        if number % 4 == 1:
            pending = client.random.randint(2, 10)
            entries = [{"Id": str(entry), "MessageBody": payloads.text(client.random)} for entry in range(pending)]
            await call("SendMessageBatch", Entries=entries)
        else:
            pending = 1
            await call("SendMessage", MessageBody=payloads.text(client.random), MessageAttributes=ATTRIBUTES)
        while pending > 0:
            received = await call(
                "ReceiveMessage", MaxNumberOfMessages=pending, WaitTimeSeconds=20, MessageAttributeNames=["All"]
            )
            handles = [message["ReceiptHandle"] for message in received["Messages"]]
            pending -= len(handles)
            if len(handles) == 1:
                await call("DeleteMessage", ReceiptHandle=handles[0])
            else:
                entries = [{"Id": str(entry), "ReceiptHandle": handle} for entry, handle in enumerate(handles)]
                await call("DeleteMessageBatch", Entries=entries)


LOADS = [Load("sqs", messages, 2_400)]
