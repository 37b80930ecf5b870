"""Replica command version 2, member lists, and the members that the other groups of a sharded store report."""

from dataclasses import replace
from pathlib import Path

from qa.compatibility.fixtures import Fixture
from qa.compatibility.protocols import redis
from qa.compatibility.reads import Read, until_served
from qa.compatibility.workloads import replica
from qa.compatibility.workloads.archives import archive, archiving
from qa.compatibility.workloads.common import PORT, PUT_KEY, Recorded, backup, names, save_backup
from qa.compatibility.workloads.redis import LISTENER, REDIS
from qa.servers import Node, running, succeed, wait_until

# The write spans log entries, and its value spans frames of the archive.
LARGE_BYTES = 17 << 20
QUERIES = (["STRLEN"], ["BITCOUNT"], ["GETRANGE", "-5", "-1"])


def large_value(directory: Path) -> Recorded:
    nodes = replica.primary_and_replica()
    nodes[0].settings += LISTENER
    value = "\0" * LARGE_BYTES + "end"
    with running(nodes, directory):
        until_served(lambda: redis.call(REDIS, 0, "SET", "in-base", value))
        with archiving(nodes, directory):
            redis.call(REDIS, 0, "SET", "in-changes", value)
        save_backup(directory)
    commands = [[name, key, *rest] for key in ("in-base", "in-changes") for name, *rest in QUERIES]
    fixture = Fixture(nodes, [Read(REDIS, "REDIS", "0", command) for command in commands], write=PUT_KEY)
    yield "replica-large-value", (fixture, names(nodes))
    yield "replica-large-value-backup", backup(fixture, LISTENER)
    yield "replica-large-value-archive", archive(fixture, LISTENER)


def added_member(directory: Path) -> Recorded:
    """The group `b` gains a member that only its log and the file of the group `a` name."""
    nodes = [Node("replica", name, PORT + 2 * index) for index, name in enumerate(("a", "b", "added"))]
    first, second, added = nodes
    groups = "".join(f'[[replication.groups]]\nname = "{n.name}"\n{replica.members([n])}' for n in (first, second))
    for node in (first, second):
        node.settings = f'[replication]\ngroup = "{node.name}"\n{replica.members([node])}{groups}'
    added.settings = f'[replication]\ngroup = "b"\nrole = "replica"\n{replica.members([second, added])}{groups}'
    with running([first, second], directory):
        replica.write()
        succeed(PORT, "POST", "/v1/slots/move", {"slots": "512-1023", "to": "b"})
        wait_until("the slots have moved", lambda: replica.has_moved(PORT) and replica.has_moved(second.port))
        urls = {"url": f"http://127.0.0.1:{added.port}", "peer_url": f"http://127.0.0.1:{added.port + 1}"}
        succeed(second.port, "POST", "/v1/replication/members", {"name": added.name} | urls)
        with running([added], directory):
            reported = directory / first.name / "group-members.json"
            wait_until("the group a knows the member", lambda: reported.exists() and added.name in reported.read_text())
            replica.overwrite()
    members = Read(second.port, "GET", "/v1/replication/members")
    reads = [*replica.reads(), replace(members, volatile=["connected"])]
    yield "replica-members", (Fixture(nodes, reads, write=PUT_KEY), names(nodes))
