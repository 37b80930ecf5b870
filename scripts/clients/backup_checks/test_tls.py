"""A restore to the moment before a mistake in a cluster with TLS, after the leader was killed."""

import http.client
import json
import ssl
import subprocess
from pathlib import Path
from typing import Any

from clients.backup_checks.cluster import Cluster
from clients.backup_checks.scenario import Scenario
from clients.backup_checks.test_failover import kill_leader
from qa import launcher, servers


def create_certificate(directory: Path, name: str, *options: str) -> None:
    command = ["openssl", "req", "-x509", "-config", "/dev/null", "-nodes", "-days", "1", "-subj", f"/CN={name}"]
    command += ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-keyout", f"{name}.key", "-out", f"{name}.pem"]
    subprocess.run([*command, *options], cwd=directory, check=True, capture_output=True)


class TlsCluster(Cluster):
    """Uses the certificates in the parent of its directory."""

    def __init__(self, service: str, directory: Path, count: int = 3) -> None:
        super().__init__(service, directory, count)
        names = {"certificate_file": "node.pem", "key_file": "node.key", "ca_file": "ca.pem"}
        files = {setting: str(directory.parent / name) for setting, name in names.items()}
        self.shared_settings["tls"] = files
        self.groups[-1]["settings"] = {"peer_tls": files}
        self.context = ssl.create_default_context(cafile=files["ca_file"])

    def endpoints(self) -> str:
        return super().endpoints().replace("http://", "https://")

    def request(self, node: launcher.Process, method: str, path: str, body: Any = None) -> servers.Response | None:
        encoded = body if body is None or isinstance(body, bytes) else json.dumps(body)
        timeout = servers.TIMEOUT_SECONDS
        connection = http.client.HTTPSConnection("127.0.0.1", node.port(), timeout=timeout, context=self.context)
        try:
            connection.request(method, path, encoded, {"authorization": f"Bearer {self.token}"})
            response = connection.getresponse()
            return servers.Response(response.status, {}, response.read()) if response.status < 300 else None
        except OSError, http.client.HTTPException:
            return None
        finally:
            connection.close()


class TlsTest(Scenario):
    cluster_type = TlsCluster

    def setUp(self) -> None:
        super().setUp()
        extensions = ["-addext", "basicConstraints=critical,CA:TRUE", "-addext", "keyUsage=critical,keyCertSign"]
        create_certificate(self.directory, "ca", *extensions)
        extensions = ["-addext", "subjectAltName=IP:127.0.0.1", "-addext", "extendedKeyUsage=serverAuth,clientAuth"]
        create_certificate(self.directory, "node", "-CA", "ca.pem", "-CAkey", "ca.key", *extensions)
        self.archive.environment["QUARTET_CA_FILE"] = str(self.directory / "ca.pem")

    def test_coordinator(self) -> None:
        self.check_recovery("coordinator", kill_leader)

    def test_broker(self) -> None:
        self.check_recovery("broker", kill_leader)

    def test_replica(self) -> None:
        self.check_recovery("replica", kill_leader)

    def test_archiver_without_ca_reports_certificate(self) -> None:
        del self.archive.environment["QUARTET_CA_FILE"]
        self.archive.start_archiver(self.start_cluster("coordinator", count=1))
        servers.wait_until("the archiver reports the cause", lambda: "certificate" in self.archive.log.read_text())
