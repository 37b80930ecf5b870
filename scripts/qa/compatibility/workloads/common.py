"""Clusters, backups and recoveries that the workloads share."""

import hashlib
import subprocess
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path

from qa.compatibility.fixtures import Fixture, restore
from qa.compatibility.reads import Read
from qa.servers import Node, environment, running, succeed

Archived = tuple[Fixture, list[str]]
"""A fixture with the files and directories that belong in its archive."""
Recorded = Iterator[tuple[str, Archived]]
"""Named fixtures. Each is archived before the workload continues."""
Workload = Callable[[Path], Recorded]

PORT = 29600
BINARY = bytes(range(256))
TEXT = {"content-type": "text/plain"}
JSON = {"content-type": "application/json"}
PUT_KEY = Read(PORT, "PUT", "/v1/kv/new", "value")


def raft_cluster(service: str, settings: str = "") -> list[Node]:
    nodes = [Node(service, f"{service}-{index + 1}", PORT + 2 * index) for index in range(3)]
    peers = "".join(f'{node.name} = "http://127.0.0.1:{node.port + 1}"\n' for node in nodes)
    settings = f"[cluster]\n{settings}\n[cluster.initial_peers]\n{peers}"
    return [replace(node, settings=settings) for node in nodes]


def run(command: list[str], directory: Path) -> bytes:
    """Runs a program that must succeed, and returns its output."""
    return subprocess.run(command, cwd=directory, env=environment(), check=True, capture_output=True).stdout


def write_secret(path: Path, text: str) -> None:
    path.touch(0o600)
    path.write_text(text)


def write_tokens(directory: Path, *roles: str) -> None:
    """Writes `tokens.toml`. Each token has one role, which is also its name and its text."""
    digests = {role: hashlib.sha256(role.encode()).hexdigest() for role in roles}
    tokens = [f'[[token]]\nname = "{role}"\nsha256 = "{digests[role]}"\nroles = ["{role}"]\n' for role in roles]
    write_secret(directory / "tokens.toml", "".join(tokens))


def bearer(role: str) -> dict[str, str]:
    return {"authorization": f"Bearer {role}"}


def names(nodes: list[Node]) -> list[str]:
    return [node.name for node in nodes]


def gets(port: int, *paths: str) -> list[Read]:
    return [Read(port, "GET", path) for path in paths]


def has_snapshots(nodes: list[Node], directory: Path, groups: int) -> bool:
    return all(len(list((directory / name).rglob("*.snapshot"))) >= groups for name in names(nodes))


def save_backup(directory: Path) -> None:
    (directory / "backup").write_bytes(succeed(PORT, "GET", "/v1/snapshot").body)


def backup(cluster: Fixture, settings: str = "") -> Archived:
    """Returns the fixture of the saved backup, which must serve the same reads as its cluster."""
    node = replace(cluster.nodes[0], name="restored", settings=settings)
    command = [f"quartet-{node.service}", "restore", "--from", "backup", "--data-dir", node.name]
    return replace(cluster, nodes=[node], restore=command), ["backup"]


def restored(cluster: Fixture, directory: Path, write: Callable[[], None], settings: str = "") -> Archived:
    """Restores the saved backup and writes to it, which leaves a gap in its revisions or offsets."""
    fixture, _ = backup(cluster, settings)
    restore(fixture, directory)
    with running(fixture.nodes, directory):
        write()
    return replace(fixture, restore=[]), names(fixture.nodes)


def recovered(cluster: Fixture, directory: Path, write: Callable[[], None]) -> Archived:
    """Makes the first node a new cluster, as after the loss of the others, and writes to it."""
    survivor = replace(cluster.nodes[0], settings="")
    with running([replace(cluster.nodes[0], flags=["--force-new-cluster"])], directory):
        write()
    return replace(cluster, nodes=[survivor]), [survivor.name]
