"""Keys in a replica group and in a sharded store."""

from dataclasses import replace
from pathlib import Path

from qa.compatibility.fixtures import Fixture
from qa.compatibility.reads import Read
from qa.compatibility.workloads.archives import ARCHIVE, RESTORE, archive, archiving
from qa.compatibility.workloads.common import (
    BINARY,
    PORT,
    PUT_KEY,
    TEXT,
    Recorded,
    backup,
    gets,
    names,
    recovered,
    restored,
    run,
    save_backup,
)
from qa.servers import Node, request, running, succeed, wait_until


def members(nodes: list[Node]) -> str:
    entries = [
        f'{{ name = "{node.name}", url = "http://127.0.0.1:{node.port}", '
        f'peer_url = "http://127.0.0.1:{node.port + 1}" }}'
        for node in nodes
    ]
    return f"members = [{', '.join(entries)}]\n"


def write() -> None:
    for number in range(20):
        succeed(PORT, "PUT", f"/v1/kv/keys/{number}", f"value {number} é".encode(), TEXT)
    succeed(PORT, "PUT", "/v1/kv/binary", BINARY, {"idempotency-key": "binary"})
    succeed(PORT, "PUT", "/v1/kv/keys/1", {"overwritten": True})
    succeed(PORT, "DELETE", "/v1/kv/keys/3")
    batch = [{"op": "put", "key": f"{{batch}}/{number}", "value": "x"} for number in range(2)]
    succeed(PORT, "POST", "/v1/batch", {"operations": batch})


def change_keys() -> None:
    succeed(PORT, "PUT", "/v1/kv/keys/4", BINARY)
    succeed(PORT, "PUT", "/v1/kv/added", b"added", TEXT)
    succeed(PORT, "DELETE", "/v1/kv/%7Bbatch%7D/0")


def overwrite() -> None:
    succeed(PORT, "PUT", "/v1/kv/keys/2", b"written later", TEXT)


def reads() -> list[Read]:
    paths = ["/v1/kv", "/v1/kv/binary", *(f"/v1/kv/keys/{n}" for n in range(20) if n != 3)]
    return gets(PORT, *(f"{path}?consistency=strong" for path in paths))


def primary_and_replica() -> list[Node]:
    nodes = [Node("replica", f"replica-{index + 1}", PORT + 2 * index) for index in range(2)]
    for node, role in zip(nodes, ("primary", "replica"), strict=True):
        node.settings = f'[replication]\nrole = "{role}"\n{members(nodes)}'
    return nodes


def group(directory: Path) -> Recorded:
    nodes = primary_and_replica()
    with running(nodes, directory):
        write()
        with archiving(nodes, directory):
            change_keys()
        save_backup(directory)
    fixture = Fixture(nodes, reads(), write=PUT_KEY)
    yield "replica", (fixture, names(nodes))
    yield "replica-backup", backup(fixture)
    yield "replica-archive", archive(fixture)
    yield "replica-restored", restored(fixture, directory, overwrite)
    yield "replica-recovered", recovered(fixture, directory, overwrite)


def sharded(directory: Path) -> Recorded:
    nodes = [Node("replica", name, PORT + 2 * index) for index, name in enumerate("ab")]
    groups = "".join(f'[[replication.groups]]\nname = "{n.name}"\n{members([n])}' for n in nodes)
    for node in nodes:
        node.settings = f'[replication]\ngroup = "{node.name}"\n{members([node])}{groups}'
    with running(nodes, directory):
        write()
        with archiving(nodes, directory):
            succeed(PORT, "POST", "/v1/slots/move", {"slots": "512-1023", "to": "b"})
            wait_until("the slots have moved", lambda: has_moved(PORT) and has_moved(PORT + 2))
            overwrite()
        snapshot = ["quartet", "replica", "snapshot", "backup", "--endpoint", f"http://127.0.0.1:{PORT}"]
        run(snapshot, directory)
    fixture = Fixture(nodes, reads(), write=PUT_KEY)
    yield "replica-slots", (fixture, names(nodes))
    # The restore creates a directory for each group, and the nodes have the names of their groups.
    restored_nodes = [replace(node, flags=["--data-dir", f"restored/{node.name}"]) for node in nodes]
    restore = ["quartet-replica", "restore", "--from", "backup", "--data-dir", "restored"]
    yield "replica-slots-backup", (replace(fixture, nodes=restored_nodes, restore=restore), ["backup"])
    restore = [*RESTORE, "--data-dir", "restored"]
    yield "replica-slots-archive", (replace(fixture, nodes=restored_nodes, restore=restore), [ARCHIVE])


def has_moved(port: int) -> bool:
    return b"\nreplica_slots 512" in request(port, "GET", "/metrics").body
