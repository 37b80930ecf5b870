"""Keys, sessions, services and checks in the coordinator's Consul API."""

from pathlib import Path

from qa.compatibility.fixtures import Fixture
from qa.compatibility.reads import Read
from qa.compatibility.workloads import coordinator
from qa.compatibility.workloads.common import (
    BINARY,
    PORT,
    Recorded,
    backup,
    gets,
    has_snapshots,
    names,
    raft_cluster,
    save_backup,
)
from qa.servers import running, succeed, wait_until

CONSUL = PORT + 50
LISTENER = f'[consul]\nlisten = ["127.0.0.1:{CONSUL}"]\nhost_nodes = true\n'
HOST = {"x-quartet-host": "10.0.0.7"}


def write(suffix: str) -> None:
    succeed(CONSUL, "PUT", f"/v1/kv/app/{suffix}?flags=42", BINARY)
    succeed(CONSUL, "PUT", "/v1/txn", [{"KV": {"Verb": "set", "Key": f"app/txn/{suffix}", "Value": "MQ=="}}])
    service = {"ID": suffix, "Name": "web", "Port": 80, "Tags": [suffix], "Meta": {"tier": "é"}}
    check = {"TTL": "24h", "DeregisterCriticalServiceAfter": "24h"}
    succeed(CONSUL, "PUT", "/v1/agent/service/register", {**service, "Check": check})
    succeed(CONSUL, "PUT", f"/v1/agent/check/pass/service:{suffix}?note={suffix}")
    external = {"Node": suffix, "Address": "127.0.0.2", "Service": {"Service": "db", "Port": 5432}}
    succeed(CONSUL, "PUT", "/v1/catalog/register", {**external, "Check": {"Name": "disk", "Status": "warning"}})
    session = succeed(CONSUL, "PUT", "/v1/session/create", {"Name": suffix, "TTL": "24h"}).json()["ID"]
    succeed(CONSUL, "PUT", f"/v1/kv/app/lock/{suffix}?acquire={session}", suffix.encode())
    succeed(CONSUL, "PUT", "/v1/agent/service/register", {**service, "Name": "hosted", "Check": check}, HOST)
    # The coordinator defers the second output, because the status does not change.
    for note in ("first", "second"):
        succeed(CONSUL, "PUT", f"/v1/agent/check/pass/service:{suffix}?note={note}", headers=HOST)
    succeed(CONSUL, "PUT", "/v1/session/create", {"Name": f"host-{suffix}", "TTL": "24h"}, HOST)


def cluster(directory: Path) -> Recorded:
    nodes = raft_cluster("coordinator", coordinator.SETTINGS)
    nodes[0].settings += LISTENER
    with running(nodes, directory):
        write("old")
        coordinator.fill()
        wait_until("each node has a snapshot", lambda: has_snapshots(nodes, directory, 1))
        write("new")
        succeed(CONSUL, "PUT", "/v1/agent/service/maintenance/old?enable=true&reason=upgrade")
        save_backup(directory)
    reads = gets(CONSUL, "/v1/kv/app?recurse", "/v1/session/list", "/v1/catalog/node/old")
    reads += gets(CONSUL, "/v1/health/service/web", "/v1/health/service/db", "/v1/catalog/service/hosted")
    fixture = Fixture(nodes, reads, write=Read(CONSUL, "PUT", "/v1/kv/app/added", "value"))
    yield "consul", (fixture, names(nodes))
    yield "consul-backup", backup(fixture, LISTENER)
