"""The servers and their files. The network namespace is private, so the proxies take turns on ports 80 and 443."""

import os
import socket
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from email.utils import parsedate_to_datetime
from pathlib import Path

from qa.launcher import find_program
from qa.servers import environment, request, wait_until

SOURCE = Path(__file__).parent
LOOPBACK = "127.0.0.1"
PORTS = {"http": 80, "https": 443}
ADMIN_PORT = 8081
MODIFIED = "Mon, 01 Jan 2024 00:00:00 GMT"
FILES = {
    "private.html": "private",
    "public/app.html": "application",
    "public/assets/.hidden.html": "hidden",
    "public/assets/digits.css": "0123456789",
    "public/assets/empty.css": "",
    "public/assets/a é+.css": "encoded",
    "public/assets/guide/index.html": "guide",
    "public/.well-known/policy.html": "policy",
}
GATEWAY_SETTINGS = f"""
listen = "{LOOPBACK}:80"
extra_listen = ["https://{LOOPBACK}:443"]
admin_listen = "http://{LOOPBACK}:{ADMIN_PORT}"
data_dir = "data"
routes_file = "routes.toml"
"""


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((LOOPBACK, port)) == 0


class Servers:
    def __init__(self, directory: Path, hosts: Sequence[str]) -> None:
        interfaces = [name for _, name in socket.if_nameindex()]
        assert interfaces == ["lo"], "the suite needs a private network namespace; use scripts/test-suite caddy"
        self.directory = directory
        self.certificate = directory / "site.pem"
        names = ",".join(f"DNS:{host}" for host in hosts)
        command = (
            "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=site -keyout site.key "
            f"-out site.pem -addext subjectAltName={names} -addext basicConstraints=critical,CA:FALSE"
        )
        subprocess.run(command.split(), cwd=directory, check=True, capture_output=True)
        modified = parsedate_to_datetime(MODIFIED).timestamp()
        for name, text in FILES.items():
            file = directory / name
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_text(text)
            os.utime(file, (modified, modified))
        (directory / "public/assets/inside.css").symlink_to("digits.css")
        (directory / "public/assets/outside.html").symlink_to("../../private.html")

    def applications(self) -> AbstractContextManager[None]:
        return self.run_caddy(SOURCE / "applications.caddyfile", range(9001, 9006))

    def caddy(self, shape: str) -> AbstractContextManager[None]:
        parts = [SOURCE / "common.caddyfile", SOURCE / f"shapes/{shape}.caddyfile"]
        file = self.directory / "Caddyfile"
        file.write_text("\n".join(part.read_text() for part in parts))
        return self.run_caddy(file, list(PORTS.values()))

    @contextmanager
    def gateway(self, routes: str) -> Iterator[None]:
        (self.directory / "routes.toml").write_text(routes)
        (self.directory / "gateway.toml").write_text(GATEWAY_SETTINGS)
        with self.run([find_program("gateway"), "--config=gateway.toml"], [ADMIN_PORT, *PORTS.values()]):
            wait_until("the gateway is ready", lambda: request(ADMIN_PORT, "GET", "/readyz").status == 200)
            yield

    def run_caddy(self, file: Path, ports: Sequence[int]) -> AbstractContextManager[None]:
        return self.run(["caddy", "run", "--adapter=caddyfile", f"--config={file}"], ports)

    @contextmanager
    def run(self, command: list[str], ports: Sequence[int]) -> Iterator[None]:
        log = self.directory / f"{ports[0]}.log"
        variables = environment() | {"HOME": str(self.directory)}
        with log.open("wb") as output:
            process = subprocess.Popen(command, cwd=self.directory, env=variables, stdout=output, stderr=output)

        def is_ready() -> bool:
            assert process.poll() is None, f"{command[0]} exited:\n{log.read_text()}"
            return all(is_listening(port) for port in ports)

        try:
            wait_until(f"{command[0]} listens", is_ready)
            yield
        finally:
            process.kill()
            process.wait()
