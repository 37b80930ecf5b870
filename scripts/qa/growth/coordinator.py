"""The coordinator's dimensions: keys, leases, watches and service instances."""

import base64
import json
import math
import socket
import threading
import time
from contextlib import suppress

from qa.growth.client import Client, concurrently, in_batches
from qa.growth.run import Dimension, Fault, Run
from qa.growth.streams import open_stream, read_until
from qa.servers import wait_until

VALUE = "v" * 256
TRANSACTION_OPERATIONS = 128
WATCHES_PER_STREAM = 1000
ASSUMED_GRANTS_PER_SECOND = 1000


def put_other_key(client: Client, number: int) -> None:
    client.call("PUT", f"/v1/kv/other/{number}", VALUE.encode())


def keys(run: Run) -> None:
    coordinator = run.single_node("coordinator")
    client = coordinator.client

    def put(batch: range) -> None:
        operations = [{"put": {"key": f"keys/{number}", "value": VALUE}} for number in batch]
        client.call("POST", "/v1/txn", {"then": operations})

    with run.measure("put a key in a transaction", run.size, [coordinator]):
        in_batches(run.size, TRANSACTION_OPERATIONS, put)
    run.probe("put", [coordinator], lambda number: put_other_key(client, number))
    run.restart("key", coordinator)


def leases(run: Run) -> None:
    coordinator = run.single_node("coordinator")
    client = coordinator.client
    expiry = time.monotonic() + 5 + run.size / ASSUMED_GRANTS_PER_SECOND

    def put_with_lease(number: int) -> None:
        ttl_seconds = max(1, math.ceil(expiry - time.monotonic()))
        client.call("PUT", f"/v1/kv/leased/{number}?ttl_seconds={ttl_seconds}", b"v")

    def all_expired() -> bool:
        time.sleep(0.5)
        return not client.call("GET", "/v1/leases?limit=1").json()["leases"]

    with run.measure("put a key with a lease", run.size, [coordinator]):
        concurrently(run.size, put_with_lease)
    if time.monotonic() > expiry:
        raise Fault(f"the coordinator granted fewer than {ASSUMED_GRANTS_PER_SECOND:,} leases per second")
    time.sleep(expiry - time.monotonic())
    with run.measure("expire a lease", run.size, [coordinator], retains=False):
        wait_until("all leases have expired", all_expired)


def watches(run: Run) -> None:
    coordinator = run.single_node("coordinator")

    def create_request(number: int) -> str:
        key = base64.b64encode(f"watched/{number}".encode()).decode()
        return json.dumps({"create_request": {"key": key}})

    def watch(batch: range) -> None:
        requests = "\n".join(create_request(number) for number in batch)
        stream = open_stream(run, coordinator, "POST /v3/watch", requests.encode())
        read_until(stream, b'"created"', len(batch))

    with run.measure("create a watch", run.size, [coordinator]):
        in_batches(run.size, WATCHES_PER_STREAM, watch)
    run.probe("put another key", [coordinator], lambda number: put_other_key(coordinator.client, number))


def accept_checks(run: Run) -> int:
    """Returns a port on which TCP health checks pass until the run ends."""
    listener = run.cleanup.enter_context(socket.create_server(("127.0.0.1", 0), backlog=1024))
    # Closing a socket does not interrupt a blocked accept, but shutting it down does.
    run.cleanup.callback(listener.shutdown, socket.SHUT_RDWR)

    def accept_all() -> None:
        with suppress(OSError):
            while True:
                connection, _ = listener.accept()
                connection.close()

    threading.Thread(target=accept_all).start()
    port: int = listener.getsockname()[1]
    return port


def instances(run: Run) -> None:
    coordinator = run.single_node("coordinator")
    client = coordinator.client
    # The interval is so long that no periodic check runs during the probes.
    registration = {"address": "127.0.0.1", "port": accept_checks(run), "check": {"tcp": "", "interval_seconds": 3600}}

    def register(number: int) -> None:
        client.call("PUT", f"/v1/services/service-{number % 100}/instance-{number}", registration)

    def all_passing() -> bool:
        time.sleep(1)
        services = client.call("GET", "/v1/services?limit=1000").json()["services"]
        return all(service["healthy"] == service["instances"] for service in services)

    with run.measure("register and check an instance", run.size, [coordinator]):
        concurrently(run.size, register)
        wait_until("all instances pass their checks", all_passing, seconds=300)
    run.probe("register one more", [coordinator], lambda number: register(run.size + number))
    run.restart("instance", coordinator)


DIMENSIONS = [
    Dimension("coordinator-keys", "keys with 256 bytes", 30_000, keys),
    Dimension("coordinator-leases", "leases that expire together", 4_000, leases),
    Dimension("coordinator-watches", "watches", 2_000, watches),
    Dimension("coordinator-instances", "instances with a TCP check", 1_000, instances),
]
