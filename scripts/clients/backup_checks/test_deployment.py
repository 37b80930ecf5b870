"""The token of the archiver, and the age of the archive as the services report it."""

import json
import os
import socket
import struct
import subprocess
import time
from typing import Any

from clients.backup_checks.scenario import Scenario
from qa import launcher, servers
from qa.compatibility.protocols import redis

SERVICES = ("coordinator", "broker", "replica")
STATUS = "/v1/archive/status"
SASL_AUTHENTICATION_FAILED = 58


def kafka_login_error(port: int, token: str) -> int:
    """Logs in with SASL PLAIN, and returns the error code."""
    handshake = struct.pack(">hhihh", 17, 1, 1, -1, 5) + b"PLAIN"
    message = f"\0user\0{token}".encode()
    authenticate = struct.pack(">hhihi", 36, 0, 2, -1, len(message)) + message
    with socket.create_connection(("127.0.0.1", port), servers.TIMEOUT_SECONDS) as connection:
        responses = connection.makefile("rb")
        for request in (handshake, authenticate):
            connection.sendall(struct.pack(">i", len(request)) + request)
            (size,) = struct.unpack(">i", responses.read(4))
            _correlation_id, error = struct.unpack_from(">ih", responses.read(size))
    return int(error)


class DeploymentTest(Scenario):
    def setUp(self) -> None:
        super().setUp()
        listeners = {"coordinator": ["consul.listen"], "broker": ["kafka.listen"], "replica": ["redis.listen"]}
        nodes = [
            {"service": service, "program": launcher.find_program(service), "listeners": listeners.get(service, [])}
            for service in (*SERVICES, "gateway")
        ]
        tokens = {role: {"roles": [role]} for role in ("admin", "archive", "read")}
        self.cluster_directory = self.directory / "cluster"
        self.cluster_directory.mkdir()
        arguments = ["up", "--file=-", "--detach", f"--owner={os.getpid()}"]
        description = json.dumps({"nodes": nodes, "tokens": tokens})
        started = launcher.run_launcher(arguments, self.cluster_directory, description)
        self.tokens = started["tokens"]
        processes = [launcher.Process(process) for process in started["processes"]]
        self.nodes = {process.name.partition("-")[0]: process for process in processes}
        self.addCleanup(lambda: [node.kill() for node in self.nodes.values()])

    def request(self, service: str, method: str, path: str, role: str) -> servers.Response:
        headers = {"authorization": f"Bearer {self.tokens[role]}"}
        return servers.request(self.nodes[service].port(), method, path, None, headers)

    def command(self, service: str, role: str, *arguments: str) -> list[str]:
        endpoint = f"--endpoint=127.0.0.1:{self.nodes[service].port()}"
        return ["quartet", endpoint, f"--token={self.tokens[role]}", *arguments]

    def run_command(self, service: str, role: str, *arguments: str) -> subprocess.CompletedProcess[str]:
        command = self.command(service, role, *arguments)
        return subprocess.run(command, capture_output=True, text=True, timeout=180)

    def status(self, service: str) -> Any:
        return self.request(service, "GET", STATUS, "read").json()

    def test_archive_token_is_rejected_by_every_other_operation_and_protocol(self) -> None:
        for service in SERVICES:
            public = {"/version", "/livez", "/healthz", "/readyz", "/readyz/{check}", "/openapi.json", "/docs"}
            paths = self.request(service, "GET", "/openapi.json", "admin").json()["paths"]
            for path in paths.keys() - public:
                for method in paths[path].keys() & {"get", "put", "post", "patch", "delete"}:
                    response = self.request(service, method.upper(), path.replace("{", "").replace("}", ""), "archive")
                    # The body of an accepted request is not one of the archive protocol.
                    expected = 400 if path in ("/v1/archive/base", "/v1/archive/changes") else 403
                    if (service, method, path) != ("broker", "get", "/"):
                        self.assertEqual(response.status, expected, f"{service}: {method} {path}")
            self.assertEqual(self.request(service, "POST", "/v1/archive/changes", "admin").status, 400)
            self.assertEqual(self.request(service, "POST", "/v1/archive/changes", "read").status, 403)
        self.assertEqual(self.request("gateway", "GET", "/ui", "archive").status, 403)

        redis_port = self.nodes["replica"].port("redis.listen")
        with socket.create_connection(("127.0.0.1", redis_port), servers.TIMEOUT_SECONDS) as connection:
            connection.sendall(redis.encode("AUTH", self.tokens["archive"]))
            self.assertRegex(connection.makefile("rb").readline(), b"^-WRONGPASS .* only the role `archive`")
        kafka_port = self.nodes["broker"].port("kafka.listen")
        self.assertEqual(kafka_login_error(kafka_port, self.tokens["read"]), 0)
        self.assertEqual(kafka_login_error(kafka_port, self.tokens["archive"]), SASL_AUTHENTICATION_FAILED)
        consul_port = self.nodes["coordinator"].port("consul.listen")
        for role, status in (("read", 200), ("archive", 403)):
            headers = {"x-consul-token": self.tokens[role]}
            self.assertEqual(servers.request(consul_port, "GET", "/v1/catalog/services", None, headers).status, status)

    def test_newest_point_outlives_archiver_and_restart_until_retirement(self) -> None:
        self.assertEqual(self.request("gateway", "GET", "/ui", "read").body.decode().count(">not archived<"), 3)
        for service in SERVICES:
            with self.subTest(service):
                self.check_newest_point(service)
        self.assertEqual(self.request("gateway", "GET", "/ui", "read").body.decode().count(">retired<"), 3)

    def check_newest_point(self, service: str) -> None:
        self.assertIsNone(self.status(service)["newest_point_ms"])
        # Through the gateway, which must pass the token on.
        command = self.command("gateway", "archive", "backup", "run", service, f"--to={self.directory / service}")
        with subprocess.Popen(command, stderr=subprocess.DEVNULL) as archiver:
            try:
                servers.wait_until(
                    "the node knows a point", lambda: self.status(service)["newest_point_ms"] is not None
                )
            finally:
                archiver.terminate()
        self.assertIn(
            f"newest recoverable point of the {service} is", self.run_command("gateway", "read", "doctor").stdout
        )
        self.assertIn(">current<", self.request("gateway", "GET", "/ui", "read").body.decode())

        point_ms = self.status(service)["newest_point_ms"]
        self.restart(service)
        self.assertEqual(self.status(service)["newest_point_ms"], point_ms)
        metrics = self.request(service, "GET", "/metrics", "read").body.decode()
        self.assertIn(f"\narchive_newest_point_timestamp_seconds {point_ms // 1000}.", metrics)

        self.restart(service, point_ms=int(time.time() * 1000) - 3_600_000)
        problem = f"the newest recoverable point of the {service} is 6"
        self.assertIn(problem, self.run_command("gateway", "read", "doctor").stdout)
        self.assertIn(">stale<", self.request("gateway", "GET", "/ui", "read").body.decode())

        for role, exit_status in (("archive", 1), ("read", 1), ("admin", 0)):
            self.assertEqual(self.run_command(service, role, "backup", "retire").returncode, exit_status, role)
        self.assertNotIn("recoverable point", self.run_command("gateway", "read", "doctor").stdout)

    def restart(self, service: str, point_ms: int | None = None) -> None:
        """Restarts a node, optionally with another newest point in its data directory."""
        node = self.nodes[service]
        node.terminate()
        node.wait()
        if point_ms:
            (path,) = self.cluster_directory.glob(f"**/{node.name}/archive-status")
            path.write_text(json.dumps({"version": 1, "newest_point_ms": point_ms}))
        self.nodes[service] = launcher.restart(node, self.cluster_directory)
        servers.wait_until(
            "the gateway reaches the node",
            lambda: self.request("gateway", "GET", f"/{service}{STATUS}", "read").status == 200,
        )
