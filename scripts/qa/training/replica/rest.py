"""The replica service's REST API."""

from functools import partial

from qa.launcher import Process

from .. import payloads
from ..driver import Client, expect, retry
from ..http1 import EventStream, Http1
from ..plan import Load

SHARED_KEYS = 500
WRITE_OPTIONS = ("", "", "", "", "?ack=async", "?ack=semi", "?ack=quorum", "?ack=all", "?ttl_seconds=600")
READ_OPTIONS = ("", "", "", "?consistency=eventual", "?consistency=bounded&max_lag_ms=60000")
SUBSCRIBERS = 3


def primary(client: Client) -> Process:
    """Without a coordinator, the first node stays the primary."""
    return client.cluster.nodes[0]


def connect_writer(client: Client) -> Http1:
    """Most writers connect to the primary. The node of the others forwards their requests."""
    return Http1(client, primary(client) if client.index % 2 == 0 else client.node())


async def write_shared_keys(client: Client) -> None:
    operations = [
        {"op": "put", "key": f"shared/{number}", "value": payloads.text(client.random)} for number in range(SHARED_KEYS)
    ]
    await retry(partial(Http1(client).call_json, "POST", "/v1/batch?ack=all", {"operations": operations}))
    for node in client.cluster.nodes:
        await retry(partial(Http1(client, node).call, "GET", "/v1/kv/shared/0"))


async def puts(client: Client) -> None:
    http = connect_writer(client)
    for _ in client.rounds:
        path = f"/v1/kv/{payloads.key(client.random, 50_000)}{client.random.choice(WRITE_OPTIONS)}"
        headers = payloads.JSON_CONTENT if client.index % 3 else None
        await http.call("PUT", path, payloads.document(client.random), headers)


async def gets(client: Client) -> None:
    http = Http1(client)
    for _ in client.rounds:
        number = client.random.randrange(SHARED_KEYS)
        await http.call("GET", f"/v1/kv/shared/{number}{client.random.choice(READ_OPTIONS)}")


async def updates(client: Client) -> None:
    writer = connect_writer(client)
    reader = Http1(client, client.node(1))
    for number in client.rounds:
        path = f"/v1/kv/{client.name}/{payloads.key(client.random)}"
        value = payloads.document(client.random)
        written = await writer.call("PUT", path, value, {"Idempotency-Key": f"{client.name}-{number}"})
        read = await reader.call("GET", path, headers={"X-Session": written.headers["x-session"]})
        expect(f"the value at {path}", read.body, value)
        await writer.call("PUT", path, payloads.document(client.random), {"If-Match": read.headers["etag"]})
        await writer.call_json("POST", f"/v1/increment/visits-{client.index % 4}", {"by": 1})
        await writer.call("DELETE", path)


async def batches(client: Client) -> None:
    http = connect_writer(client)
    random = client.random
    for _ in client.rounds:
        keys = [f"{client.name}/{slot}/{payloads.key(random, 100)}" for slot in range(random.randint(2, 12))]
        operations = [{"op": "put", "key": key, "value": payloads.text(random)} for key in keys]
        await http.call_json("POST", "/v1/batch", {"operations": operations})
        await http.call_json("POST", "/v1/batch/get", {"keys": keys})
        await http.call("GET", f"/v1/kv?prefix={client.name}/&limit=10")


async def change_feed(client: Client) -> None:
    http = connect_writer(client)
    written = await http.call_json("PUT", f"/v1/kv/{client.name}", "start")
    path = f"/v1/changes?prefix={client.name}/&from={written['version']}"
    streams = [await retry(partial(open_feed, client, client.node(offset), path)) for offset in range(SUBSCRIBERS)]
    for _ in client.rounds:
        await http.call("PUT", f"/v1/kv/{client.name}/{payloads.key(client.random)}", payloads.document(client.random))
        for stream in streams:
            stream.skip_past(b"event: change")


async def open_feed(client: Client, node: Process, path: str) -> EventStream:
    """Fails on a replica that has not reached the start position yet."""
    return EventStream(client, node, path)


async def fill(client: Client) -> None:
    """Also reads older keys, which are in the storage engine's tables after a flush."""
    http = Http1(client, primary(client))
    for number in client.rounds:
        await http.call("PUT", f"/v1/kv/{client.name}/{number}", payloads.bulk_value(client.random))
        await http.call("GET", f"/v1/kv/{client.name}/{client.random.randint(0, number)}")
        for _ in range(2):
            await http.call("GET", f"/v1/kv/shared/{client.random.randrange(SHARED_KEYS)}")


async def probe(client: Client) -> None:
    http = Http1(client)
    await retry(partial(http.call, "PUT", f"/v1/kv/{client.name}", b"ready"))
    # The node serves this read from its own state, so the key is missing until the node has caught up.
    await retry(partial(http.call, "GET", f"/v1/kv/{client.name}"))


LOADS = [
    Load("rest-puts", puts, 26_000, clients=48),
    Load("rest-gets", gets, 30_000, clients=48),
    Load("rest-updates", updates, 2_000),
    Load("rest-batches", batches, 2_000, clients=16),
    Load("rest-change-feed", change_feed, 2_400, clients=8),
]
