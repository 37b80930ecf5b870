"""The archives that 0.3.0 wrote restore, and this version continues them."""

import subprocess
import tempfile
import unittest
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

from clients.backup_checks.archive import Archive
from qa import ROOT
from qa.compatibility.fixtures import Fixture, differences
from qa.compatibility.reads import observe
from qa.compatibility.workloads.archives import ARCHIVE, archiving
from qa.servers import Node, request, running, succeed, wait_until

RELEASE = ROOT / "scripts/qa/compatibility/released/ab7835bb"
KEEP_FIXTURE = ("--keep", "3650d", "--base-every", "3650d")
"""The archiver neither deletes nor closes the set of 0.3.0 because of its age."""


def write(node: Node, name: str) -> None:
    if node.service == "broker":
        wait_until("the topic exists", lambda: request(node.port, "PUT", f"/v1/topics/{name}", {}).status < 300)
        succeed(node.port, "POST", f"/v1/topics/{name}/messages", b"continued")
    else:
        wait_until("the key exists", lambda: request(node.port, "PUT", f"/v1/kv/{name}", b"continued").status < 300)


def read(node: Node, name: str) -> bytes:
    path = f"/v1/topics/{name}/messages?from=earliest" if node.service == "broker" else f"/v1/kv/{name}"
    return succeed(node.port, "GET", path).body


class ReleasedArchiveTest(unittest.TestCase):
    def setUp(self) -> None:
        self.directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.archive = Archive(str(self.directory / ARCHIVE), self.directory)

    def unpack(self, name: str) -> Fixture:
        subprocess.run(["tar", "--no-same-owner", "-xzf", RELEASE / f"{name}.tar.gz", "-C", self.directory], check=True)
        return Fixture.load(RELEASE / f"{name}.json")

    def restore(self, fixture: Fixture, name: str, *selection: str) -> Node:
        options = ["--", "--suspend=none"] if fixture.nodes[0].service == "broker" else []
        self.archive.query("restore", *selection, "--data-dir", str(self.directory / name), *options)
        return replace(fixture.nodes[0], name=name)

    def assert_released_data(self, fixture: Fixture) -> None:
        for recorded in fixture.reads:
            self.assertEqual(list(differences(recorded.expected, observe(recorded), str(recorded))), [])

    def check_continuation(self, service: str) -> None:
        """The archived cluster continues the archive after its upgrade, and so does a cluster restored from that."""
        fixture = self.unpack(f"{service}-archive")
        (released,) = self.archive.query("list")["ranges"]
        released_end = datetime.fromtimestamp(released["until"]["time_ms"] / 1000, UTC).isoformat()
        upgraded = self.unpack(service).nodes
        with running(upgraded, self.directory), archiving(upgraded, self.directory, *KEEP_FIXTURE):
            write(upgraded[0], "after-upgrade")
        listing = self.archive.query("list")
        self.assertEqual((len(listing["ranges"]), listing["gaps"], listing["defects"]), (1, [], []), listing)

        restored = self.restore(fixture, "restored")
        with running([restored], self.directory), archiving([restored], self.directory, *KEEP_FIXTURE):
            write(restored, "after-restore")
        newest = self.restore(fixture, "newest")
        with running([newest], self.directory):
            self.assertIn(b"continued", read(newest, "after-upgrade"))
            self.assertIn(b"continued", read(newest, "after-restore"))
        self.assertGreaterEqual(self.archive.query("verify")["checked_sets"], 2)

        with running([self.restore(fixture, "released", "--until", released_end)], self.directory):
            self.assert_released_data(fixture)

    def test_broker(self) -> None:
        self.check_continuation("broker")

    def test_coordinator(self) -> None:
        self.check_continuation("coordinator")

    def test_replica(self) -> None:
        self.check_continuation("replica")

    def test_broker_members_restore_their_shares(self) -> None:
        fixture = self.unpack("broker-archive")
        nodes = [replace(node, settings="") for node in Fixture.load(RELEASE / "broker.json").nodes]
        members = ",".join(f"{node.name}=http://127.0.0.1:{node.port + 1}" for node in nodes)
        for node in nodes:
            options = ["--name", node.name, "--initial-cluster", members, "--suspend=none"]
            self.archive.restore_directory(self.directory / node.name, "latest", *options)
        with running(nodes, self.directory):
            self.assert_released_data(fixture)
            with archiving(nodes, self.directory, *KEEP_FIXTURE):
                write(nodes[0], "after-restore")
        self.assertGreaterEqual(self.archive.query("verify")["checked_sets"], 2)

    def test_broker_queue_restores_into_live_broker(self) -> None:
        fixture = self.unpack("broker-archive")
        (node,) = fixture.nodes
        peek = next(recorded for recorded in fixture.reads if recorded.path.startswith("/v1/queues/jobs/peek"))
        with running([node], self.directory):
            for queue in ("dead", "jobs"):
                self.archive.query("restore-into", "--queue", queue, "--endpoint", f"127.0.0.1:{node.port}")
            restored = observe(peek)["body"]["messages"]
        archived = peek.expected["body"]["messages"]
        self.assertCountEqual([message.get("data") for message in restored], [job.get("data") for job in archived])
