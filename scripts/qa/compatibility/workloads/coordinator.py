"""Keys, leases, locks, services and users in the coordinator."""

import base64
from pathlib import Path

from qa.compatibility.fixtures import Fixture
from qa.compatibility.reads import Read
from qa.compatibility.workloads.archives import archive, archiving
from qa.compatibility.workloads.common import (
    BINARY,
    PORT,
    PUT_KEY,
    Recorded,
    backup,
    gets,
    has_snapshots,
    names,
    raft_cluster,
    recovered,
    restored,
    save_backup,
)
from qa.servers import running, succeed, wait_until

SETTINGS = "snapshot_entries = 40"


def write(suffix: str) -> None:
    lease = succeed(PORT, "POST", "/v1/leases", {"ttl_seconds": 86400}).json()["id"]
    succeed(PORT, "POST", f"/v1/leases/{lease}/keepalive", {"ttl_seconds": 90000})
    succeed(PORT, "PUT", f"/v1/kv/leased/{suffix}?lease={lease}", b"leased")
    succeed(PORT, "PUT", f"/v1/kv/expiring/{suffix}?ttl_seconds=86400", b"expiring")
    succeed(PORT, "PUT", f"/v1/kv/binary/{suffix}", BINARY, {"idempotency-key": suffix})
    for number in range(10):
        succeed(PORT, "PUT", f"/v1/kv/keys/{number}", f"{suffix} {number} é".encode())
    succeed(PORT, "DELETE", "/v1/kv/keys/3")
    succeed(PORT, "POST", "/v1/txn", {"then": [{"put": {"key": f"txn/{suffix}", "value": "1"}}]})
    succeed(PORT, "POST", f"/v1/locks/{suffix}", {"ttl_seconds": 86400, "owner": suffix})
    instance = {"address": "10.0.0.1", "port": 80, "tags": [suffix], "check": {"ttl_seconds": 86400}}
    succeed(PORT, "PUT", f"/v1/services/web/{suffix}", instance)
    succeed(PORT, "POST", "/v3/auth/role/add", {"name": suffix})
    succeed(PORT, "POST", "/v3/auth/user/add", {"name": suffix, "password": "fixture"})
    succeed(PORT, "POST", "/v3/auth/user/grant", {"user": suffix, "role": suffix})


def fill() -> None:
    """Writes enough entries for a snapshot."""
    for number in range(40):
        succeed(PORT, "PUT", f"/v1/kv/filler/{number}", b"x")


def cluster(directory: Path) -> Recorded:
    nodes = raft_cluster("coordinator", SETTINGS)
    with running(nodes, directory):
        write("old")
        succeed(PORT, "POST", "/v1/compact", {"revision": 5})
        fill()
        wait_until("each node has a snapshot", lambda: has_snapshots(nodes, directory, 1))
        with archiving(nodes, directory):
            write("new")
        save_backup(directory)
    history = Read(PORT, "GET", "/v1/kv?revision=10")
    reads = [history, *gets(PORT, "/v1/kv?limit=1000", "/v1/kv/binary/old")]
    reads += gets(PORT, "/v1/leases", "/v1/locks/old", "/v1/locks/new", "/v1/services/web")
    reads += [Read(PORT, "POST", "/v3/auth/user/get", {"name": name}) for name in ("old", "new")]
    fixture = Fixture(nodes, reads, write=PUT_KEY)
    yield "coordinator", (fixture, names(nodes))
    yield "coordinator-backup", backup(fixture)
    yield "coordinator-archive", archive(fixture)

    def write_after_restore() -> None:
        fill()
        write("restored")
        save_backup(directory)

    def write_after_recovery() -> None:
        # A bcrypt hash needs command version 5 and snapshot version 4.
        hashed = base64.b64encode(b"$2a$04$" + b"." * 53).decode()
        succeed(PORT, "POST", "/v3/auth/user/add", {"name": "hashed", "hashedPassword": hashed})
        fill()
        write("recovered")

    yield "coordinator-restored", restored(fixture, directory, write_after_restore, f"[cluster]\n{SETTINGS}")
    yield "coordinator-restored-backup", backup(fixture)
    # A forced recovery compacts the history.
    reads.remove(history)
    reads.append(Read(PORT, "POST", "/v3/auth/user/list", {}))
    yield "coordinator-recovered", recovered(fixture, directory, write_after_recovery)
