"""The routes, service instances and RPC methods that the gateway's loads use."""

from functools import partial
from typing import Any

from ..cluster import Cluster
from ..driver import Client, retry
from ..http1 import Http1

HOST = "www.shop.example"
ORIGIN = "https://shop.example"
SERVICE = "inventory"
TOPIC = "events"
QUEUE = "jobs"
# The limits are never reached, so that every request succeeds.
RATE_LIMIT = {"requests": 1_000_000, "per_seconds": 1}


def describe_routes(cluster: Cluster) -> dict[str, dict[str, Any]]:
    """Returns the routes by name. A route without `match` gets its name as the path prefix."""
    endpoints = [f"http://127.0.0.1:{port}" for port in cluster.upstream.endpoints]
    single = {"endpoints": endpoints[:1]}
    balanced = {"endpoints": endpoints}
    rewrite = {
        "path_prefix": "/v2",
        "request_headers": {"set": {"x-tier": "gold"}},
        "response_headers": {"remove": ["server"]},
    }
    (coordinator,) = cluster.nodes_of("coordinator")
    scheme = "https" if cluster.configuration.secure else "http"
    return {
        "app": single,
        "assets": single | {"strip_prefix": True},
        "api": balanced | {"health_path": "/healthz", "health_check": {"timeout_ms": 5000}},
        "inventory": {"service": SERVICE, "strip_prefix": True},
        "site": balanced | {"match": {"host": HOST}},
        "canary": single | {"match": {"path_prefix": "/api", "headers": {"x-canary": "*"}}},
        "legacy": single | {"rewrite": rewrite, "cors": {"origins": [ORIGIN]}},
        "compressed": single | {"compress": True},
        "limited": balanced | {"policy": {"rate_limit": RATE_LIMIT, "max_in_flight": 500, "balance": "round_robin"}},
        "metered": single | {"policy": {"rate_limit": RATE_LIMIT | {"by": {"header": "x-user"}}, "timeout_ms": 60_000}},
        "hashed": balanced | {"policy": {"balance": "consistent_hash", "hash_header": "x-user"}},
        "hedged": balanced | {"policy": {"hedge": True}},
        "sticky": balanced | {"sticky": {"cookie": "node"}},
        "adaptive": single | {"policy": {"adaptive_limit": True, "throttle": True}},
        # The upstream's 503 responses must not open a breaker.
        "retried": balanced | {"failure_statuses": [502]},
        "etcd": {
            "match": {"path_prefix": "/etcdserverpb.KV"},
            "endpoints": [f"{scheme}://127.0.0.1:{coordinator.port()}"],
            "protocol": "http2",
        },
    }


async def prepare(client: Client) -> None:
    cluster = client.cluster
    coordinator = Http1(client, cluster.nodes_of("coordinator")[0])
    for port in cluster.upstream.endpoints:
        instance = {"address": "127.0.0.1", "port": port}
        await coordinator.call_json("PUT", f"/v1/services/{SERVICE}/instance-{port}", instance)
    http = Http1(client)
    for name, route in describe_routes(cluster).items():
        await http.call_json("PUT", f"/v1/routes/{name}", {"match": {"path_prefix": f"/{name}"}} | route)
    stock = {"service": SERVICE, "path": "/stock/{sku}", "http_method": "GET"}
    await http.call_json("PUT", "/v1/methods/stock", stock)
    schema = {"properties": {"sku": {"type": "string"}}, "required": ["sku"]}
    await http.call_json("PUT", "/v1/methods/reserve", {"service": SERVICE, "path": "/reserve", "data_schema": schema})
    # The gateway learns of the changes and of the other services through one watch, and so in this order.
    await retry(partial(http.call_json, "POST", "/v1/rpc", {"method": "reserve", "data": {"sku": "tea"}}))
    await retry(partial(http.call_json, "PUT", f"/broker/v1/topics/{TOPIC}", {}))
    await retry(partial(http.call_json, "PUT", f"/broker/v1/queues/{QUEUE}", {}))
    await retry(partial(http.call, "GET", "/replica/v1/kv"))
    await retry(partial(http.call, "GET", "/coordinator/v1/kv"))
