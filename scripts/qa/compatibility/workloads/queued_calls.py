"""An asynchronous call that waits in the broker, with its caller's sealed credentials. Recording needs libfaketime."""

import socket
from pathlib import Path

from qa.compatibility.fixtures import Fixture
from qa.compatibility.reads import Read
from qa.compatibility.workloads.common import PORT, Recorded, bearer, names, write_secret, write_tokens
from qa.compatibility.workloads.gateway import COORDINATOR, COORDINATOR_SETTINGS, SEALING_KEY
from qa.servers import Node, request, running, start, succeed, wait_until, wait_until_ready

AUTH = '[auth]\ntokens_file = "tokens.toml"\n'
BROKER = Node("broker", "broker-1", PORT + 4, COORDINATOR_SETTINGS)
SERVICE = Node("replica", "replica-1", PORT + 6, AUTH)
SETTINGS = f"""service_token_file = "service.token"
{COORDINATOR_SETTINGS}{AUTH}
[acme]
sealing_key_file = "sealing.key"
[upstreams.replica]
endpoints = ["http://127.0.0.1:{SERVICE.port}"]
"""


def future_clock() -> list[str]:
    """Returns a wrapper that sets the clock 60 years ahead, because a call expires 1 hour after it was stored."""
    library = next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"))
    return ["env", f"LD_PRELOAD={library}", "FAKETIME=+60y", "FAKETIME_DONT_FAKE_MONOTONIC=1"]


def pending(directory: Path) -> Recorded:
    """The service never responds during the recording. When the fixture opens, it requires the caller's token."""
    write_tokens(directory, "admin", "write")
    write_secret(directory / "service.token", "first-service-token")
    write_secret(directory / "sealing.key", SEALING_KEY)
    gateway = Node("gateway", "gateway-1", PORT, SETTINGS)
    nodes = [COORDINATOR, BROKER, gateway]
    admin = bearer("admin")
    with (
        running([COORDINATOR, gateway], directory),
        start(BROKER, directory, future_clock()) as broker,
        socket.create_server(("127.0.0.1", SERVICE.port)),
    ):
        wait_until_ready(BROKER, broker, directory)
        method = {"service": "replica", "path": "/v1/kv/called", "http_method": "PUT"}
        succeed(PORT, "PUT", "/v1/methods/store", method, admin)
        wait_until("the broker is known", lambda: request(PORT, "GET", "/broker/v1/queues", None, admin).status == 200)
        headers = bearer("write") | {"prefer": "respond-async"}
        call = succeed(PORT, "POST", "/v1/rpc", {"method": "store", "data": {"order": 7}}, headers).json()
    # Only the copy that is sealed with the sealing key still opens.
    write_secret(directory / "service.token", "second-service-token")
    reads = [
        Read(PORT, "GET", f"/v1/rpc/{call['id']}", headers=admin, volatile=["timestamp", "data"], until='"ok"'),
        Read(SERVICE.port, "GET", "/v1/kv/called", headers=admin, volatile=["etag"]),
    ]
    files = [*names(nodes), "tokens.toml", "service.token", "sealing.key"]
    yield "gateway-queued-call", (Fixture([SERVICE, *nodes], reads), files)
