"""Pebble, its DNS server and HAProxy. Their ports are fixed, because the network namespace is private."""

import http.client
import json
import os
import socket
import ssl
import subprocess
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

LOOPBACK = "127.0.0.1"
ACME_PORT = 14000
QUEUED_ACME_PORT = 14001
MANAGEMENT_PORT = 15000
DNS_PORT = 8053
DNS_MANAGEMENT_PORT = 8055
CHALLENGE_PORT = 5002
TIMEOUT_SECONDS = 90


def wait_for(description: str, condition: Callable[[], object]) -> None:
    """Polls until `condition` is true. A connection error counts as false."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    cause = None
    while time.monotonic() < deadline:
        try:
            if condition():
                return
        except OSError as error:
            cause = error
        time.sleep(0.05)
    raise AssertionError(f"timed out waiting until {description}") from cause


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((LOOPBACK, port)) == 0


def request(port: int, path: str, body: object = None, token: str = "", tls: ssl.SSLContext | None = None) -> bytes:
    """Sends a GET, or a POST if there is a body."""
    connection = http.client.HTTPConnection(LOOPBACK, port, timeout=TIMEOUT_SECONDS)
    if tls:
        connection = http.client.HTTPSConnection(LOOPBACK, port, timeout=TIMEOUT_SECONDS, context=tls)
    headers = {"authorization": f"Bearer {token}"} if token else {}
    try:
        if body is None:
            connection.request("GET", path, headers=headers)
        else:
            connection.request("POST", path, json.dumps(body), headers | {"content-type": "application/json"})
        response = connection.getresponse()
        content = response.read()
        assert response.status == 200, (path, response.status, content)
        return content
    finally:
        connection.close()


class Servers:
    def __init__(self, directory: Path, cleanup: ExitStack) -> None:
        interfaces = [name for _, name in socket.if_nameindex()]
        assert interfaces == ["lo"], "the suite needs a private network namespace; use scripts/test-suite acme"
        self.directory = directory
        self.cleanup = cleanup
        self.ca_file = directory / "pebble.pem"
        self.trust = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        """Trusts the certificates that any run of Pebble has issued."""
        command = (
            "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=pebble -out pebble.pem "
            f"-keyout pebble.pem.key -addext subjectAltName=IP:{LOOPBACK} -addext basicConstraints=critical,CA:FALSE"
        )
        subprocess.run(command.split(), cwd=directory, check=True, capture_output=True)
        disabled = ["-http01=", "-https01=", "-tlsalpn01=", "-defaultIPv6="]
        addresses = [f"-dns01={LOOPBACK}:{DNS_PORT}", f"-management={LOOPBACK}:{DNS_MANAGEMENT_PORT}"]
        self.start(["pebble-challtestsrv", *disabled, *addresses], DNS_MANAGEMENT_PORT)

    def start(self, command: list[str], port: int, **variables: str) -> subprocess.Popen[bytes]:
        environment = {"PATH": f"{os.environ['PATH']}:/usr/sbin", **variables}
        with (self.directory / f"{command[0]}.log").open("wb") as log:
            process = subprocess.Popen(command, cwd=self.directory, env=environment, stdout=log, stderr=log)
        self.cleanup.callback(process.wait)
        self.cleanup.callback(process.kill)
        wait_for(f"{command[0]} listens", lambda: is_listening(port))
        return process

    def start_pebble(self, lifetime_seconds: int = 3600, port: int = ACME_PORT) -> subprocess.Popen[bytes]:
        """Each run has a new root and no accounts. It rejects 20% of the valid nonces."""
        settings = {
            "listenAddress": f"{LOOPBACK}:{port}",
            "managementListenAddress": f"{LOOPBACK}:{MANAGEMENT_PORT}",
            "certificate": "pebble.pem",
            "privateKey": "pebble.pem.key",
            "httpPort": CHALLENGE_PORT,
            "certificateValidityPeriod": lifetime_seconds,
        }
        (self.directory / "pebble.json").write_text(json.dumps({"pebble": settings}))
        command = ["pebble", "-config=pebble.json", f"-dnsserver={LOOPBACK}:{DNS_PORT}"]
        process = self.start(command, port, PEBBLE_VA_NOSLEEP="1", PEBBLE_WFE_NONCEREJECT="20", PEBBLE_AUTHZREUSE="0")
        wait_for("Pebble serves its root", lambda: is_listening(MANAGEMENT_PORT))
        root = request(MANAGEMENT_PORT, "/roots/0", tls=ssl.create_default_context(cafile=self.ca_file))
        self.trust.load_verify_locations(cadata=root.decode())
        return process

    def start_pebble_behind_queue(self) -> None:
        """Passes one request at a time to Pebble, which deadlocks if a new order meets the read of an authorization."""
        self.start_pebble(port=QUEUED_ACME_PORT)
        lines = [f"bind {LOOPBACK}:{ACME_PORT} ssl crt pebble.pem", "http-reuse always"]
        lines += [f"server pebble {LOOPBACK}:{QUEUED_ACME_PORT} ssl ca-file pebble.pem maxconn 1"]
        self.start_proxy("acme", ACME_PORT, lines)

    def start_haproxy(self, ports: list[int]) -> subprocess.Popen[bytes]:
        """Spreads Pebble's three validation requests over the gateways."""
        lines = [f"bind {LOOPBACK}:{CHALLENGE_PORT}", "balance roundrobin", "retries 3", "option redispatch 1"]
        lines += [f"server gateway-{port} {LOOPBACK}:{port}" for port in ports]
        return self.start_proxy("challenges", CHALLENGE_PORT, lines)

    def start_proxy(self, name: str, port: int, settings: list[str]) -> subprocess.Popen[bytes]:
        lines = ["global", "maxconn 400", f"listen {name}", "mode http", *settings]
        lines += [f"timeout {phase} 30s" for phase in ("connect", "client", "server")]
        (self.directory / f"{name}.cfg").write_text("\n".join(lines) + "\n")
        return self.start(["haproxy", "-db", "-f", f"{name}.cfg"], port)

    def misdirect(self, host: str) -> None:
        """Resolves `host` to an address without a listener."""
        request(DNS_MANAGEMENT_PORT, "/add-a", {"host": host, "addresses": ["127.0.0.2"]})

    def pebble_log(self) -> str:
        return (self.directory / "pebble.log").read_text()

    def orders(self) -> int:
        return self.pebble_log().count("Added order")

    def is_validating(self, host: str) -> bool:
        return f"validate w/ HTTP: http://{host}" in self.pebble_log()
