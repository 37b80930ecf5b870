"""The broker's REST API."""

import json
from functools import partial
from typing import Any

from .. import payloads
from ..driver import Client, expect, retry
from ..http1 import EventStream, Http1
from ..plan import Load

EVENTS = "/v1/topics/events"
ORDERS = "/v1/topics/orders.eu"
TASKS = "/v1/topics/tasks"
BULK = "/v1/topics/bulk"
SUBSCRIPTION = f"{TASKS}/subscriptions/billing"
JOBS = "/v1/queues/jobs"
PAYMENTS = "/v1/queues/payments"
NDJSON_CONTENT = {"Content-Type": "application/x-ndjson"}
SUBSCRIBERS = 6
WAIT_SECONDS = 20


async def create(http: Http1, path: str, settings: dict[str, Any]) -> None:
    await retry(partial(http.call_json, "PUT", path, settings))


async def create_shared_destinations(client: Client) -> None:
    http = Http1(client)
    await create(http, EVENTS, {})
    await create(http, ORDERS, {"partitions": 3})
    await create(http, TASKS, {})
    await create(http, BULK, {"retention": {"bytes": 4_000_000}})
    await create(http, SUBSCRIPTION, {"start": "earliest", "ack_deadline_seconds": 600})
    await create(http, JOBS, {"ack_deadline_seconds": 600})
    await create(http, PAYMENTS, {"ack_deadline_seconds": 600, "fifo": True})


def batch(client: Client, size: int, **fields: str) -> bytes:
    messages = [{"data": {"note": payloads.text(client.random)}, **fields} for _ in range(size)]
    return "\n".join(map(json.dumps, messages)).encode()


async def publishes(client: Client) -> None:
    http = Http1(client)
    for number in client.rounds:
        body = payloads.document(client.random)
        match client.index % 8:
            case 1 | 2:
                headers = {"X-Key": payloads.key(client.random), "X-Attr-Region": "eu", **payloads.JSON_CONTENT}
                await http.call("POST", f"{ORDERS}/messages", body, headers)
            case 3:
                headers = {"X-Producer-Id": client.name, "X-Producer-Epoch": "1", "X-Producer-Seq": str(number)}
                await http.call("POST", f"{EVENTS}/messages", body, headers)
            case 4 | 5:
                await http.call("POST", f"{EVENTS}/messages", body, payloads.JSON_CONTENT)
            case _:
                await http.call("POST", f"{EVENTS}/messages", body)


async def batches_and_reads(client: Client) -> None:
    http = Http1(client)
    for number in client.rounds:
        topic = ORDERS if number % 2 else EVENTS
        body = batch(client, client.random.randint(2, 24), key=payloads.key(client.random))
        response = await http.call("POST", f"{topic}/messages", body, NDJSON_CONTENT)
        (written,) = response.json()
        # Consumers read both the newest messages and older ones.
        offset = written["first"] if number % 3 else client.random.randint(0, written["first"])
        await http.call("GET", f"{topic}/messages?partition={written['partition']}&from={offset}&limit=16")


async def event_streams(client: Client) -> None:
    http = Http1(client)
    topic = f"/v1/topics/{client.name}"
    await create(http, topic, {})
    streams = [EventStream(client, client.node(offset), f"{topic}/messages") for offset in range(SUBSCRIBERS)]
    for _ in client.rounds:
        await http.call("POST", f"{topic}/messages", payloads.document(client.random), payloads.JSON_CONTENT)
        for stream in streams:
            stream.skip_past(b'"published_at"')


async def consume(http: Http1, source: str, action: str, count: int) -> None:
    """Receives and acknowledges `count` messages. They are available, because no client takes more than it has sent."""
    while count > 0:
        received = await http.call_json("POST", f"{source}/{action}", {"max": count, "wait_seconds": WAIT_SECONDS})
        ack_ids = [message["ack_id"] for message in received["messages"]]
        expect(f"the presence of messages in {source}", bool(ack_ids), True)
        settled = await http.call_json("POST", f"{source}/ack", {"ack_ids": ack_ids})
        expect("the number of acknowledged messages", settled["ok"], len(ack_ids))
        count -= len(ack_ids)


async def queues(client: Client) -> None:
    http = Http1(client)
    for number in client.rounds:
        if number % 8 == 1:
            size = client.random.randint(2, 16)
            await http.call("POST", f"{JOBS}/messages", batch(client, size), NDJSON_CONTENT)
        else:
            size = 1
            await http.call("POST", f"{JOBS}/messages", payloads.document(client.random), payloads.JSON_CONTENT)
        await consume(http, JOBS, "receive", size)


async def fifo_queues(client: Client) -> None:
    http = Http1(client)
    for number in client.rounds:
        name = f"{client.name}-{number}"
        await http.call("POST", f"{PAYMENTS}/messages", batch(client, 1, group=name, dedup_id=name), NDJSON_CONTENT)
        await consume(http, PAYMENTS, "receive", 1)


async def subscriptions(client: Client) -> None:
    http = Http1(client)
    for _ in client.rounds:
        size = client.random.randint(1, 6)
        await http.call("POST", f"{TASKS}/messages", batch(client, size), NDJSON_CONTENT)
        await consume(http, SUBSCRIPTION, "pull", size)


async def live_subjects(client: Client) -> None:
    http = Http1(client)
    streams = [EventStream(client, client.node(offset), f"/v1/live/subscribe/{client.name}.*") for offset in range(2)]
    for _ in client.rounds:
        await http.call("POST", f"/v1/live/publish/{client.name}.moved", payloads.document(client.random))
        for stream in streams:
            stream.skip_past(b'"subject"')


async def fill(client: Client) -> None:
    http = Http1(client)
    for _ in client.rounds:
        await http.call("POST", f"{BULK}/messages", payloads.bulk_value(client.random))


async def probe(client: Client) -> None:
    http = Http1(client)
    await retry(partial(http.call, "POST", f"{BULK}/messages", b"ready"))
    await retry(partial(http.call, "GET", f"{BULK}/messages?from=earliest&limit=10"))


LOADS = [
    Load("rest-publishes", publishes, 28_000, clients=48),
    Load("rest-batches-and-reads", batches_and_reads, 2_000, clients=16),
    Load("rest-event-streams", event_streams, 2_000, clients=4),
    Load("rest-queues", queues, 5_000),
    Load("rest-fifo-queues", fifo_queues, 1_000, clients=16),
    Load("rest-subscriptions", subscriptions, 1_600, clients=16),
    Load("rest-live-subjects", live_subjects, 2_000, clients=8),
]
