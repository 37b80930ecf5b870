"""Requests through the gateway to Quartet's services: the built-in routes, RPC, and a route with gRPC."""

from typing import Any

from .. import payloads
from ..coordinator import etcd_grpc
from ..driver import Client, expect
from ..http1 import EventStream, Http1
from ..plan import Load
from .routes import QUEUE, TOPIC


async def built_in_routes(client: Client) -> None:
    http = Http1(client)
    for _ in client.rounds:
        value = payloads.document(client.random)
        await http.call("POST", f"/broker/v1/topics/{TOPIC}/messages", value, payloads.JSON_CONTENT)
        for service in ("replica", "coordinator"):
            path = f"/{service}/v1/kv/{client.name}/{payloads.key(client.random)}"
            await http.call("PUT", path, value)
            response = await http.call("GET", path)
            expect(f"the value at {path}", response.body, value)


async def event_streams(client: Client) -> None:
    http = Http1(client)
    watch_path = f"/coordinator/v1/watch?key={client.name}"
    streams = [EventStream(client, client.node(), watch_path) for _ in range(4)]
    for _ in client.rounds:
        await http.call("PUT", f"/coordinator/v1/kv/{client.name}", payloads.document(client.random))
        for stream in streams:
            stream.skip_past(b"event: put")


def rpc_calls(client: Client) -> list[dict[str, Any]]:
    key = f"{client.name}/{payloads.key(client.random)}"
    text = payloads.text(client.random)
    return [
        {"id": "1", "method": "echo", "data": {"greeting": text}},
        {"id": 2, "method": "stock", "data": {"sku": f"sku-{client.random.randrange(1000)}", "region": "eu"}},
        {"id": 3, "method": "reserve", "data": {"sku": "tea", "note": text}},
        {"method": "topic.publish", "data": {"topic": TOPIC, "key": key, "data": {"note": text}}},
        {"method": "queue.send", "data": {"queue": QUEUE, "data": text}},
        {"method": "kv.put", "data": {"key": key, "value": text}},
        {"method": "kv.get", "data": {"key": key}},
    ]


async def rpc(client: Client) -> None:
    http = Http1(client)
    for _ in client.rounds:
        calls = rpc_calls(client)
        results = [await http.call_json("POST", "/v1/rpc", call) for call in calls]
        results += await http.call_json("POST", "/v1/rpc", calls[:3])
        for result in results:
            expect("the error of an RPC call", result["error"], None)


LOADS = [
    Load("built-in-routes", built_in_routes, 2_400),
    Load("event-streams", event_streams, 800, clients=8),
    Load("rpc", rpc, 1_600),
    Load("grpc", etcd_grpc.keys, 600, clients=8),
]
