"""etcd's JSON API."""

from base64 import b64encode

from .. import payloads
from ..driver import Client, expect
from ..http1 import Http1
from ..plan import Load


def encode(text: str) -> str:
    return b64encode(text.encode()).decode()


async def keys(client: Client) -> None:
    http = Http1(client)
    own_keys = {"key": encode(f"{client.name}/"), "range_end": encode(f"{client.name}0")}
    for number in client.rounds:
        key = encode(f"{client.name}/{payloads.key(client.random, 200)}")
        value = encode(payloads.text(client.random))
        await http.call_json("POST", "/v3/kv/put", {"key": key, "value": value})
        found = await http.call_json("POST", "/v3/kv/range", {"key": key})
        (stored,) = found["kvs"]
        expect("the value of the key", stored["value"], value)
        match number % 8:
            case 1:
                unchanged = {"key": key, "target": "MOD", "result": "EQUAL", "mod_revision": stored["mod_revision"]}
                transaction = {"compare": [unchanged], "success": [{"request_put": {"key": key, "value": value}}]}
                result = await http.call_json("POST", "/v3/kv/txn", transaction)
                expect("the outcome of the transaction", result.get("succeeded"), True)
            case 3:
                await http.call_json("POST", "/v3/kv/range", own_keys | {"limit": 10})
            case 5:
                await http.call_json("POST", "/v3/kv/deleterange", {"key": key})
            case 7:
                await http.call_json("POST", "/v3/kv/range", {"key": key, "serializable": True})


LOADS = [Load("etcd-json", keys, 12_000, clients=48)]
