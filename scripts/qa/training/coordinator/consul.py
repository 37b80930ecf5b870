"""Consul's HTTP API and DNS interface."""

import socket
import struct
from functools import partial

from qa.servers import TIMEOUT_SECONDS

from .. import payloads
from ..driver import Client, expect, next_turn, retry
from ..http1 import Http1
from ..plan import Load

SERVICES = ("web", "checkout", "search-index", "db")
INSTANCES = 3
DNS_HEADER = struct.Struct(">6H")
RECURSION_DESIRED = 0x0100
RESPONSE_CODE_MASK = 0xF
TYPE_A = 1
TYPE_SRV = 33
CLASS_IN = 1


def connect(client: Client) -> Http1:
    headers = {"User-Agent": "Go-http-client/1.1", "Accept-Encoding": "gzip"}
    if client.cluster.token:
        headers["X-Consul-Token"] = client.cluster.token
    return Http1(client, listener="consul.listen", headers=headers)


async def register(http: Http1, service: str, instance: str, port: int) -> None:
    check = {"TTL": "30m", "Status": "passing"}
    body = {"Name": service, "ID": instance, "Address": f"10.0.0.{port % 200}", "Port": port, "Tags": ["v2"]}
    await http.call_json("PUT", "/v1/agent/service/register", body | {"Check": check})


async def register_services(client: Client) -> None:
    http = connect(client)
    for service in SERVICES:
        for number in range(INSTANCES):
            await retry(partial(register, http, service, f"{service}-{number}", 8001 + number))


async def keys(client: Client) -> None:
    http = connect(client)
    for number in client.rounds:
        path = f"/v1/kv/{client.name}/{payloads.key(client.random, 10)}"
        written = await http.call("PUT", path, payloads.document(client.random))
        expect(f"the result of PUT {path}", written.json(), True)
        await http.call("GET", path)
        await http.call("GET", f"/v1/kv/{client.name}/?recurse" if number % 8 == 0 else f"{path}?raw")


async def catalog(client: Client) -> None:
    http = connect(client)
    for number in client.rounds:
        service = client.random.choice(SERVICES)
        if number % 8 == 0:
            await register(http, f"worker-{client.index % 8}", client.name, 9001 + number % 100)
        await http.call("PUT", f"/v1/agent/check/pass/service:{client.name}")
        await http.call("GET", f"/v1/health/service/{service}?passing")
        await http.call("GET", f"/v1/catalog/service/{service}?stale" if number % 4 else "/v1/catalog/services")


def dns_query(query_id: int, name: str, record_type: int) -> bytes:
    labels = b"".join(bytes([len(label)]) + label.encode() for label in name.split("."))
    questions = 1
    header = DNS_HEADER.pack(query_id, RECURSION_DESIRED, questions, 0, 0, 0)
    return header + labels + b"\0" + struct.pack(">HH", record_type, CLASS_IN)


async def dns(client: Client) -> None:
    connection = client.resources.enter_context(socket.socket(type=socket.SOCK_DGRAM))
    connection.settimeout(TIMEOUT_SECONDS)
    connection.connect(("127.0.0.1", client.node().port("consul.dns_listen")))
    for _ in client.rounds:
        name = f"{client.random.choice(SERVICES)}.service.consul"
        connection.send(dns_query(client.random.getrandbits(16), name, client.random.choice((TYPE_A, TYPE_SRV))))
        await next_turn()
        _id, flags, _questions, answers, _authorities, _additional = DNS_HEADER.unpack_from(connection.recv(4096))
        expect(f"the response code for {name}", flags & RESPONSE_CODE_MASK, 0)
        expect(f"the number of answers for {name}", answers, INSTANCES)


LOADS = [
    Load("consul-keys", keys, 3_000),
    Load("consul-catalog", catalog, 2_400),
    Load("consul-dns", dns, 6_000, clients=16),
]
