"""The coordinator's REST API."""

from functools import partial

from .. import payloads
from ..driver import Client, expect, retry
from ..http1 import EventStream, Http1
from ..plan import Load

WATCHERS = 4


async def keys(client: Client) -> None:
    http = Http1(client)
    for number in client.rounds:
        path = f"/v1/kv/{client.name}/{payloads.key(client.random, 200)}"
        value = payloads.document(client.random)
        await http.call("PUT", path, value)
        response = await http.call("GET", path)
        expect(f"the value at {path}", response.body, value)
        match number % 8:
            case 1:
                await http.call("PUT", path, payloads.document(client.random), {"If-Match": response.headers["etag"]})
            case 2:
                await http.call("GET", f"{path}?meta=true")
            case 3:
                await http.call("GET", f"/v1/kv?prefix={client.name}/&limit=10")
            case 4:
                await http.call("DELETE", path)
            case 5:
                await http.call("PUT", path, value, {"Idempotency-Key": f"{client.name}-{number}"})
            case _:
                await http.call("GET", path)


async def transactions(client: Client) -> None:
    http = Http1(client)
    account = f"{client.name}/account"
    revision = 0
    for _ in client.rounds:
        operations = [
            {"put": {"key": account, "value": str(client.random.randrange(1000))}},
            {"put": {"key": f"{client.name}/{payloads.key(client.random, 50)}", "value": payloads.text(client.random)}},
            {"get": {"key": account}},
        ]
        transaction = {"if": [{"key": account, "mod_revision": revision}], "then": operations}
        result = await http.call_json("POST", "/v1/txn", transaction)
        expect("the outcome of the transaction", result["succeeded"], True)
        revision = result["revision"]


async def watches(client: Client) -> None:
    http = Http1(client)
    path = f"/v1/watch?prefix={client.name}/"
    streams = [EventStream(client, client.node(offset), path) for offset in range(WATCHERS)]
    for _ in client.rounds:
        await http.call("PUT", f"/v1/kv/{client.name}/{payloads.key(client.random)}", payloads.document(client.random))
        for stream in streams:
            stream.skip_past(b"event: put")


async def leases_and_locks(client: Client) -> None:
    http = Http1(client)
    for _ in client.rounds:
        lock = await http.call_json("POST", f"/v1/locks/{client.name}", {"owner": client.name, "ttl_seconds": 600})
        lease = lock["lease"]
        await http.call("PUT", f"/v1/leases/{lease}/keepalive")
        await http.call("DELETE", f"/v1/locks/{client.name}?lease={lease}")
        granted = await http.call_json("POST", "/v1/leases", {"ttl_seconds": 600})
        lease = granted["id"]
        await http.call("PUT", f"/v1/kv/workers/{client.name}?lease={lease}", b"10.0.0.5")
        await http.call("PUT", f"/v1/leases/{lease}/keepalive")
        await http.call("DELETE", f"/v1/leases/{lease}")


async def discovery(client: Client) -> None:
    http = Http1(client)
    service = f"/v1/services/api-{client.index % 8}"
    instance = f"{service}/{client.name}"
    registration = {"address": "127.0.0.1", "tags": ["v2"], "meta": {"zone": "a"}, "check": {"ttl_seconds": 600}}
    for number in client.rounds:
        if number % 4 == 0:
            await http.call_json("PUT", instance, registration | {"port": 9000 + number % 1000})
        await http.call("PUT", f"{instance}/heartbeat")
        await http.call("GET", f"{service}?healthy=true")


async def fill(client: Client) -> None:
    http = Http1(client)
    for _ in client.rounds:
        await http.call("PUT", f"/v1/kv/bulk/{payloads.key(client.random, 300)}", payloads.bulk_value(client.random))


async def probe(client: Client) -> None:
    http = Http1(client)
    await retry(partial(http.call, "PUT", f"/v1/kv/{client.name}", b"ready"))
    await retry(partial(http.call, "GET", f"/v1/kv/{client.name}"))


LOADS = [
    Load("rest-keys", keys, 12_000, clients=48),
    Load("rest-transactions", transactions, 4_000),
    Load("rest-watches", watches, 3_000, clients=12),
    Load("rest-leases-and-locks", leases_and_locks, 1_200),
    Load("rest-discovery", discovery, 2_000),
]
