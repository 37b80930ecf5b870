"""Runs `quartet backup` on one archive."""

import json
import subprocess
import time
from pathlib import Path
from typing import Any

from clients.backup_checks.cluster import Cluster
from qa import servers

TIMEOUT_SECONDS = 180


class Archive:
    def __init__(self, location: str, directory: Path, variables: dict[str, str] | None = None) -> None:
        self.location = location
        self.log = directory / "archiver.log"
        self.environment = servers.environment() | {"TMPDIR": str(directory)} | (variables or {})
        self.archiver: subprocess.Popen[bytes] | None = None

    def start_archiver(self, cluster: Cluster, *flags: str) -> subprocess.Popen[bytes]:
        command = ["quartet", "--token", cluster.archive_token, "backup", "run", "--to", self.location]
        with self.log.open("ab") as log:
            command += ["--endpoint", cluster.endpoints(), *flags]
            self.archiver = subprocess.Popen(command, env=self.environment, stdout=log, stderr=log)
        return self.archiver

    def kill_archiver(self) -> None:
        if self.archiver:
            self.archiver.kill()
            self.archiver.wait()
            self.archiver = None

    def stop_archiver(self) -> None:
        """Sends SIGTERM, after which the archiver must exit with 0."""
        assert self.archiver
        self.archiver.terminate()
        status = self.archiver.wait(TIMEOUT_SECONDS)
        self.archiver = None
        assert status == 0, f"the archiver exited with {status}:\n{self.log.read_text()}"

    def attempt(self, command: str, *arguments: str) -> subprocess.CompletedProcess[str]:
        line = ["quartet", "backup", command, "--from", self.location, *arguments]
        return subprocess.run(line, env=self.environment, capture_output=True, text=True, timeout=TIMEOUT_SECONDS)

    def query(self, command: str, *arguments: str) -> Any:
        """Runs a command that must succeed, and returns its JSON."""
        result = self.attempt(command, "--json", *arguments)
        assert result.returncode == 0, f"{command} exited with {result.returncode}:\n{result.stderr}"
        return json.loads(result.stdout)

    def await_present(self) -> None:
        """Waits until the archive has every write that was acknowledged before this call."""
        now_ms = time.time() * 1000

        def has_caught_up() -> bool:
            assert self.archiver and self.archiver.poll() is None, f"the archiver has exited:\n{self.log.read_text()}"
            result = self.attempt("list", "--json")
            ranges = json.loads(result.stdout)["ranges"] if result.returncode == 0 else []
            if ranges and ranges[-1]["until"]["time_ms"] > now_ms:
                return True
            time.sleep(0.25)
            return False

        try:
            servers.wait_until("the archive reaches the present", has_caught_up, TIMEOUT_SECONDS)
        except TimeoutError as error:
            raise TimeoutError(f"{error}:\n{self.log.read_text()}") from None

    def restore_directory(self, data_dir: Path, until: str, *service_options: str) -> None:
        self.query("restore", "--until", until, "--data-dir", str(data_dir), "--", *service_options)

    def restore(self, service: str, directory: Path, until: str) -> Cluster:
        """Restores and starts a cluster. That of the broker has one node, to which an operator adds the others."""
        cluster = Cluster(service, directory, count=1 if service == "broker" else 3)
        cluster.reserve()
        members = ",".join(f"{node.name}=http://{node.addresses['peer_listen']}" for node in cluster.nodes)
        # The other replica nodes start empty, and copy the data of the first.
        for node in cluster.nodes if service == "coordinator" else cluster.nodes[:1]:
            options = ["--name", node.name, "--initial-cluster", members] if service == "coordinator" else []
            options += ["--suspend=none"] if service == "broker" else []
            self.restore_directory(cluster.data_dirs[node.name], until, *options)
        cluster.start()
        return cluster
