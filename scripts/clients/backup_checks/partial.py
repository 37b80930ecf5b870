"""The steps that all tests of `quartet backup restore-into` share."""

import json
import signal
import subprocess
import time
from collections.abc import Callable
from datetime import UTC, datetime
from typing import Any

from clients.backup_checks.archive import TIMEOUT_SECONDS
from clients.backup_checks.cluster import Cluster
from clients.backup_checks.scenario import Scenario
from qa import servers


class PartialScenario(Scenario):
    cluster: Cluster
    until: str

    def start_archived(self, service: str, count: int = 1, **node: Any) -> None:
        cluster = Cluster(service, self.directory / "live", count)
        cluster.groups[-1] |= node
        self.start_with_archiver(cluster)

    def start_live(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.addCleanup(self.cluster.kill)
        self.cluster.start()
        self.scratch = self.directory / "scratch"
        self.scratch.mkdir()

    def start_with_archiver(self, cluster: Cluster) -> None:
        self.start_live(cluster)
        self.archive.start_archiver(self.cluster)
        self.archive.await_present()

    def mark(self) -> None:
        """Makes the present the time to restore."""
        self.until = datetime.fromtimestamp(time.time() + 0.002, UTC).isoformat()
        time.sleep(0.004)
        self.archive.await_present()

    def get(self, path: str) -> Any:
        return self.cluster.insist("GET", path).json()

    def is_absent(self, path: str) -> bool:
        headers = {"authorization": f"Bearer {self.cluster.token}"}
        return servers.request(self.cluster.nodes[0].port(), "GET", path, None, headers).status == 404

    def send(self, method: str, path: str, body: bytes, headers: dict[str, str]) -> None:
        authorization = {"authorization": f"Bearer {self.cluster.token}"}
        servers.succeed(self.cluster.nodes[0].port(), method, path, body, headers | authorization)

    def send_lines(self, path: str, lines: list[dict[str, Any]]) -> None:
        for start in range(0, len(lines), 5_000):
            body = "\n".join(json.dumps(line) for line in lines[start : start + 5_000])
            self.send("POST", path, body.encode(), {"content-type": "application/x-ndjson"})

    def pages(self, path: str, field: str) -> list[dict[str, Any]]:
        page = self.get(path)
        items = list(page[field])
        while page.get("cursor"):
            page = self.get(f"{path}&cursor={page['cursor']}")
            items += page[field]
        return items

    def messages(self, topic: str) -> list[dict[str, Any]]:
        """Returns the messages of each partition in order, without offsets and publish times."""
        messages = self.pages(f"/v1/topics/{topic}/messages?limit=10000", "messages")
        messages.sort(key=lambda message: (message["partition"], message["offset"]))
        return [message | {"offset": None, "published_at": None} for message in messages]

    def keys(self, prefix: str) -> dict[str, Any]:
        """Returns the value, content type and expiry time of each key, by its name without the prefix."""
        path = f"/v1/kv?prefix={prefix}&limit=1000"
        is_replica = self.cluster.service == "replica"
        items = self.pages(f"{path}&consistency=strong", "items") if is_replica else self.pages(path, "kvs")
        fields = ("value", "value_base64", "content_type", "expires_at_ms")
        return {str(item["key"]).removeprefix(prefix): [item.get(name) for name in fields] for item in items}

    def spawn(self, *arguments: str) -> subprocess.Popen[str]:
        line = ["quartet-backup", "restore-into", "--from", self.archive.location, "--until", self.until, "--json"]
        line += ["--temp-dir", str(self.scratch), "--endpoint", self.cluster.endpoints(), *arguments]
        environment = self.archive.environment | {"QUARTET_TOKEN": self.cluster.token}
        process = subprocess.Popen(line, env=environment, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
        self.addCleanup(process.kill)
        return process

    def finish(self, process: subprocess.Popen[str], error: str | None = None) -> Any:
        """Returns the report. The command must fail if `error` is set, and must leave no files."""
        stdout, stderr = process.communicate(timeout=TIMEOUT_SECONDS)
        self.assertEqual(process.returncode, 1 if error else 0, stderr)
        self.assertIn(error or "", stderr)
        self.assertEqual(list(self.scratch.iterdir()), [])
        return json.loads(stdout) if stdout else None

    def restore_into(self, *arguments: str, error: str | None = None) -> Any:
        return self.finish(self.spawn(*arguments), error)

    def restore_accepting(self, omission: str, *arguments: str) -> Any:
        """Checks that the omission prevents the restore, and then accepts it."""
        self.assertIn(omission, self.restore_into(*arguments, error="nothing was changed")["refusal"])
        return self.restore_into(*arguments, "--allow-incomplete")

    def assert_counts(self, report: dict[str, Any], **counts: int) -> None:
        self.assertEqual({name: report[name] for name in counts}, counts, report)

    def pause_when(self, process: subprocess.Popen[str], condition: Callable[[], bool]) -> None:
        """Runs the command in short steps, and leaves it stopped as soon as the condition holds."""
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while True:
            process.send_signal(signal.SIGSTOP)
            if condition():
                return
            if process.poll() is not None:
                self.fail(f"the command has ended early: {process.communicate()}")
            self.assertLess(time.monotonic(), deadline)
            process.send_signal(signal.SIGCONT)
            time.sleep(0.02)
