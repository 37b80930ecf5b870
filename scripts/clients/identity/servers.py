"""Runs one proxy in front of oauth2-proxy, the OpenID Connect provider and the application."""

import os
import secrets
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Literal

from proxy.lanes import is_listening, wait_until
from qa import launcher

ProxyName = Literal["traefik", "gateway"]
HERE = Path(__file__).parent
PUBLIC_HOST = "app.example"
PUBLIC_PORT = 8443
PROVIDER_URL = "http://127.0.0.1:9003"
COOKIE_REFRESH_SECONDS = 1

TRAEFIK = [
    "traefik",
    f"--entrypoints.public.address=127.0.0.1:{PUBLIC_PORT}",
    "--entrypoints.public.http.tls=true",
    "--providers.file.filename=dynamic.toml",
    "--global.checknewversion=false",
    "--global.sendanonymoususage=false",
]
GATEWAY = {
    "service": "gateway",
    "settings": {
        "listen": f"127.0.0.1:{PUBLIC_PORT}",
        "admin_listen": "http://127.0.0.1:8081",
        "routes_file": "routes.toml",
        "tls": {"certificate_file": "server.pem", "key_file": "server.key"},
        # All servers share the machine's cores.
        "pool": {"connect_timeout_ms": 10000},
    },
}


def prepare_directory(directory: Path, node_modules: Path) -> None:
    for name in ("app.mjs", "provider.mjs", "oauth2-proxy.cfg", "routes.toml"):
        shutil.copy(HERE / name, directory)
    # Traefik would read a traefik.toml in its directory in place of its flags.
    shutil.copy(HERE / "traefik.toml", directory / "dynamic.toml")
    (directory / "node_modules").symlink_to(node_modules)
    key_options = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout server.key"
    names = f"-subj /CN={PUBLIC_HOST} -addext subjectAltName=DNS:{PUBLIC_HOST}"
    command = f"openssl req -x509 {key_options} {names} -out server.pem"
    subprocess.run(command.split(), cwd=directory, check=True, capture_output=True)


@contextmanager
def running(directory: Path, port: int, command: list[str], variables: dict[str, str] | None = None) -> Iterator[None]:
    log_file = directory / f"{port}.log"
    with log_file.open("wb") as log:
        environment = os.environ | (variables or {})
        process = subprocess.Popen(command, cwd=directory, env=environment, stdout=log, stderr=log)
    try:
        wait_until(f"{command[0]} listens on port {port}", lambda: process.poll() is not None or is_listening(port))
        if process.poll() is not None:
            raise RuntimeError(f"{command[0]} has exited: {log_file.read_text()}")
        yield
    finally:
        process.kill()
        process.wait()


@contextmanager
def deployment(proxy: ProxyName, directory: Path) -> Iterator[None]:
    client_secret = secrets.token_hex(16)
    oauth2_proxy = [
        "oauth2-proxy",
        "--config=oauth2-proxy.cfg",
        f"--oidc-issuer-url={PROVIDER_URL}",
        f"--cookie-refresh={COOKIE_REFRESH_SECONDS}s",
        # /oauth2/auth then returns the ID token, which the JWT route needs.
        "--set-authorization-header",
    ]
    variables = {"OAUTH2_PROXY_CLIENT_SECRET": client_secret, "OAUTH2_PROXY_COOKIE_SECRET": secrets.token_hex(16)}
    with ExitStack() as servers:
        servers.enter_context(running(directory, 9003, ["node", "provider.mjs", client_secret]))
        servers.enter_context(running(directory, 9001, ["node", "app.mjs"]))
        servers.enter_context(running(directory, 4180, oauth2_proxy, variables))
        if proxy == "gateway":
            servers.enter_context(launcher.cluster([GATEWAY], directory))
        else:
            servers.enter_context(running(directory, PUBLIC_PORT, TRAEFIK))
        yield
