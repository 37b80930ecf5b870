"""The directory of `quartet init`, with its record `ca/cluster.toml`."""

from pathlib import Path

from qa.compatibility.fixtures import Fixture
from qa.compatibility.workloads.common import Recorded, run


def cluster_files(directory: Path) -> Recorded:
    """A later release must be able to add a host."""
    command = ["quartet", "init", "--out", "cluster", "--hosts"]
    run([*command, "node1,node2,node3", "--days", "3650"], directory)
    yield "init", (Fixture([], [], restore=[*command, "node4"]), ["cluster"])
