"""The base class of the tests: gateways with ACME sites."""

import base64
import json
import os
import secrets
import socket
import sys
import tempfile
import unittest
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

from qa import launcher

from .servers import ACME_PORT, LOOPBACK, TIMEOUT_SECONDS, Servers, request, wait_for

HOST = "shop.test"
HTTP_PORTS = {"gateway-1": 8081, "gateway-2": 8082, "gateway-3": 8083}
HTTPS_PORTS = {"gateway-1": 8441, "gateway-2": 8442, "gateway-3": 8443}


class AcmeTest(unittest.TestCase):
    def setUp(self) -> None:
        self.directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.servers = Servers(self.directory, self.enterContext(ExitStack()))
        self.nodes: dict[str, launcher.Process] = {}
        self.addCleanup(self.stop_nodes)
        self.set_sites([])

    def stop_nodes(self) -> None:
        for node in self.nodes.values():
            node.kill()
            self.assertNotIn("PRIVATE KEY", node.log.read_text())

    def replace_file(self, name: str, text: str) -> None:
        temporary = self.directory / f"{name}.new"
        temporary.touch(0o600)
        temporary.write_text(text)
        temporary.replace(self.directory / name)

    def set_sites(self, hosts: list[str]) -> None:
        sites = [f'[sites."{host}"]\ncertificate = "acme"\nrequire_https = true\n' for host in hosts]
        self.replace_file("routes.toml", "[routes]\n" + "".join(sites))

    def gateway(self, name: str, **acme: str) -> dict[str, Any]:
        acme["directory"] = f"https://{LOOPBACK}:{ACME_PORT}/dir"
        acme["ca_file"] = str(self.servers.ca_file)
        acme["email"] = "ops@example.test"
        settings = {
            "listen": f"{LOOPBACK}:{HTTP_PORTS[name]}",
            "extra_listen": [f"https://{LOOPBACK}:{HTTPS_PORTS[name]}"],
            "routes_file": str(self.directory / "routes.toml"),
            "acme": acme,
        }
        return {"service": "gateway", "name": name, "settings": settings}

    def start(self, nodes: list[dict[str, Any]]) -> None:
        self.gateways: list[str] = [node["name"] for node in nodes if node["service"] == "gateway"]
        self.haproxy = self.servers.start_haproxy([HTTP_PORTS[name] for name in self.gateways])
        located = [node | {"program": launcher.find_program(node["service"])} for node in nodes]
        description = {"nodes": located, "tokens": {"test": {"roles": ["admin"]}}}
        arguments = ["up", "--file=-", "--detach", f"--owner={os.getpid()}"]
        started = launcher.run_launcher(arguments, self.directory, json.dumps(description))
        self.token: str = started["tokens"]["test"]
        self.nodes = {process["name"]: launcher.Process(process) for process in started["processes"]}

    def start_cluster(self, sealing_key_file: str = "sealing.key") -> None:
        self.replace_file("sealing.key", secrets.token_urlsafe(32))
        gateways = [self.gateway(name, sealing_key_file=sealing_key_file) for name in HTTP_PORTS]
        self.start([{"service": "coordinator", "name": "coordinator"}, *gateways])

    def restart(self, name: str) -> None:
        self.nodes[name].kill()
        self.nodes[name] = launcher.restart(self.nodes[name], self.directory)

    def certificate(self, gateway: str, host: str = HOST) -> bytes:
        """Makes a verified handshake."""
        with (
            socket.create_connection((LOOPBACK, HTTPS_PORTS[gateway]), TIMEOUT_SECONDS) as connection,
            self.servers.trust.wrap_socket(connection, server_hostname=host) as secured,
        ):
            return secured.getpeercert(binary_form=True) or b""

    def certificates(self, host: str = HOST) -> set[bytes]:
        return {self.certificate(gateway, host) for gateway in self.gateways}

    def wait_for_certificates(self, host: str = HOST) -> set[bytes]:
        try:
            wait_for(f"all gateways serve {host}", partial(self.certificates, host))
        except AssertionError:
            for node in self.nodes.values():
                print(node.log.read_text()[-3000:], file=sys.stderr)
            raise
        return self.certificates(host)

    def wait_for_renewal(self, previous: set[bytes]) -> None:
        """Fails if any handshake fails in the meantime."""

        def is_renewed() -> bool:
            try:
                return self.certificates().isdisjoint(previous)
            except OSError as error:
                raise AssertionError("a handshake failed during the renewal") from error

        wait_for("all gateways serve a new certificate", is_renewed)

    def metrics(self, gateway: str) -> str:
        return request(HTTP_PORTS[gateway], "/metrics", token=self.token).decode()

    def stored_values(self, folder: str) -> list[bytes]:
        bounds = {"key": f"{folder}/", "range_end": f"{folder}0"}
        body = {name: base64.b64encode(key.encode()).decode() for name, key in bounds.items()}
        response = json.loads(request(self.nodes["coordinator"].port(), "/v3/kv/range", body, self.token))
        return [base64.b64decode(entry["value"]) for entry in response.get("kvs", [])]

    def backup(self) -> bytes:
        return request(self.nodes["coordinator"].port(), "/v1/snapshot", token=self.token)
