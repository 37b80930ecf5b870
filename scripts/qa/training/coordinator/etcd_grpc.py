"""etcd's gRPC API. The field numbers are those of etcd's `rpc.proto`."""

from .. import payloads
from ..cluster import TrainingError
from ..driver import Client, expect, next_turn
from ..grpc import Grpc, field
from ..plan import Load

PUT = "/etcdserverpb.KV/Put"
RANGE = "/etcdserverpb.KV/Range"
DELETE_RANGE = "/etcdserverpb.KV/DeleteRange"
TXN = "/etcdserverpb.KV/Txn"
CONCURRENT_CALLS = 6
WATCHERS = 3


def put_request(key: bytes, value: bytes, lease: int = 0) -> bytes:
    request = field(1, key) + field(2, value)
    return request + field(3, lease) if lease else request


def key_request(key: bytes) -> bytes:
    """Returns a `RangeRequest` or a `DeleteRangeRequest`."""
    return field(1, key)


def prefix_request(name: str) -> bytes:
    """Returns a `RangeRequest` or a `WatchCreateRequest` for the keys below `name/`."""
    return field(1, f"{name}/".encode()) + field(2, f"{name}0".encode())


def update_request(key: bytes, old_value: bytes, new_value: bytes) -> bytes:
    """Returns a `TxnRequest` that replaces the value and reads it back."""
    target_value = 3
    comparison = field(2, target_value) + field(3, key) + field(7, old_value)
    put = field(2, put_request(key, new_value))
    get = field(1, key_request(key))
    return field(1, comparison) + field(2, put) + field(2, get)


def expect_value(method: str, response: bytes, value: bytes) -> None:
    if value not in response:
        raise TrainingError(f"the response of {method} lacks the value that was written: {response[:300]!r}")


async def keys(client: Client) -> None:
    grpc = Grpc(client)
    random = client.random
    for number in client.rounds:
        names = [f"{client.name}/{call}/{payloads.key(random, 50)}".encode() for call in range(CONCURRENT_CALLS)]
        values = [payloads.document(random) for _ in names]
        await grpc.call(PUT, *map(put_request, names, values, strict=True))
        responses = await grpc.call(RANGE, *map(key_request, names))
        for response, value in zip(responses, values, strict=True):
            expect_value(RANGE, response, value)
        new_value = payloads.document(random)
        (response,) = await grpc.call(TXN, update_request(names[0], values[0], new_value))
        expect_value(TXN, response, new_value)
        if number % 2 == 0:
            limit = field(3, 10)
            serializable = field(7, True)
            await grpc.call(RANGE, prefix_request(client.name) + limit, key_request(names[1]) + serializable)
        else:
            await grpc.call(DELETE_RANGE, key_request(names[1]))


async def watches(client: Client) -> None:
    writer = Grpc(client)
    watcher = Grpc(client, client.node(1))
    streams = [watcher.open("/etcdserverpb.Watch/Watch") for _ in range(WATCHERS)]
    for stream in streams:
        watcher.send(stream, field(1, prefix_request(client.name)))
        _created = watcher.receive(stream)
    for _ in client.rounds:
        value = payloads.document(client.random)
        await writer.call(PUT, put_request(f"{client.name}/{payloads.key(client.random)}".encode(), value))
        for stream in streams:
            expect_value("Watch", watcher.receive(stream), value)


async def leases(client: Client) -> None:
    grpc = Grpc(client)
    keep_alive = grpc.open("/etcdserverpb.Lease/LeaseKeepAlive")
    ttl_seconds = 600
    for _ in client.rounds:
        lease = client.random.getrandbits(62) + 1
        await grpc.call("/etcdserverpb.Lease/LeaseGrant", field(1, ttl_seconds) + field(2, lease))
        await grpc.call(PUT, put_request(client.name.encode(), b"10.0.0.5", lease))
        for _ in range(3):
            grpc.send(keep_alive, field(1, lease))
            await next_turn()
            renewed = field(2, lease) + field(3, ttl_seconds)
            expect("the end of the keep-alive response", grpc.receive(keep_alive)[-len(renewed) :], renewed)
        await grpc.call("/etcdserverpb.Lease/LeaseRevoke", field(1, lease))


LOADS = [
    Load("etcd-grpc-keys", keys, 2_800, clients=12),
    Load("etcd-grpc-watches", watches, 3_000, clients=12),
    Load("etcd-grpc-leases", leases, 1_000, clients=16),
]
