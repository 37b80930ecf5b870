"""A lane is one way to reach the applications. Each has its own processes, so that it can restart them."""

import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, Literal

from qa import launcher

Via = Literal["direct", "nginx", "gateway"]
APPS = ("uvicorn", "node", "grpc")
DRAIN_SECONDS = 8
HERE = Path(__file__).parent

NGINX = """
daemon off; user root; pid nginx.pid; worker_shutdown_timeout {drain}s;
events {{}}
http {{
  access_log off; client_body_temp_path body; proxy_temp_path proxy;
  fastcgi_temp_path fastcgi; uwsgi_temp_path uwsgi; scgi_temp_path scgi;
  ssl_certificate {certificate}; ssl_certificate_key {key};
  client_max_body_size 100m; client_body_timeout 300s; send_timeout 300s;
  proxy_http_version 1.1; proxy_buffering off; proxy_request_buffering off;
  proxy_read_timeout 300s; proxy_send_timeout 300s; grpc_read_timeout 300s; grpc_send_timeout 300s;
  map $http_upgrade $connection_option {{ default upgrade; "" close; }}
  proxy_set_header Host $http_host;
  proxy_set_header Upgrade $http_upgrade;
  proxy_set_header Connection $connection_option;
  server {{
    listen 127.0.0.1:{proxy} {ssl};
    location /uvicorn/ {{ proxy_pass http{s}://127.0.0.1:{uvicorn}; }}
    location / {{ proxy_pass http{s}://127.0.0.1:{node}; }}
  }}
  server {{
    listen 127.0.0.1:{second} {ssl} http2;
    location / {{ grpc_pass grpc{s}://127.0.0.1:{grpc}; }}
  }}
}}
"""

HTTP_ROUTE = "policy.timeout_ms = 300000\nmax_body_bytes = 100000000\nlenient_paths = true"
GRPC_ROUTE = "protocol = 'http2'\nhealth_check = { grpc_service = '', interval_ms = 2000 }"
ROUTES = {"uvicorn": ("/uvicorn", HTTP_ROUTE), "node": ("/", HTTP_ROUTE), "grpc": ("/test.Echo", GRPC_ROUTE)}

# Keeps the system from giving the ports to other sockets while their servers restart.
reservations: list[socket.socket] = []


def free_port() -> int:
    reservation = socket.socket()
    reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    reservation.bind(("127.0.0.1", 0))
    reservations.append(reservation)
    return int(reservation.getsockname()[1])


def wait_until(what: str, condition: Callable[[], bool]) -> None:
    """Retries `condition`, which may also raise `OSError`, for a minute."""
    deadline = time.monotonic() + 60
    while time.monotonic() < deadline:
        try:
            if condition():
                return
        except OSError:
            pass
        time.sleep(0.1)
    raise TimeoutError(f"timed out waiting until {what}")


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


class Lane:
    def __init__(self, via: Via, has_tls: bool, root: Path) -> None:
        self.via, self.has_tls = via, has_tls
        self.name = f"{via}{'+tls' if has_tls else ''}"
        self.directory = root / self.name
        self.directory.mkdir()
        self.certificate, self.key = str(root / "server.pem"), str(root / "server.key")
        self.ports = {name: free_port() for name in (*APPS, "proxy", "second")}
        self.processes: dict[str, launcher.AnyProcess] = {}
        self.extra_routes = ""

    def port(self, app: str) -> int:
        """The port on which a client reaches `app`."""
        if self.via == "direct":
            return self.ports[app]
        return self.ports["second" if (self.via, app) == ("nginx", "grpc") else "proxy"]

    def url(self, app: str, path: str, scheme: str = "http") -> str:
        return f"{scheme}{'s' if self.has_tls else ''}://localhost:{self.port(app)}{path}"

    def start(self, *names: str) -> None:
        for name in names:
            self.processes[name] = self.spawn(name)
        for name in names:
            self.wait_for(name)

    def spawn(self, name: str) -> launcher.AnyProcess:
        if name == "proxy" and self.via == "gateway":
            return launcher.up([self.gateway()], self.directory, wait=False)[0]
        with (self.directory / f"{name}.log").open("ab") as log:
            return subprocess.Popen(self.command(name), cwd=self.directory, stdout=log, stderr=log)

    def wait_for(self, name: str) -> None:
        wait_until(f"{name} of {self.name} listens", lambda: is_listening(self.ports[name]))

    def command(self, name: str) -> list[str]:
        port, tls = str(self.ports[name]), [self.certificate, self.key] if self.has_tls else []
        if name == "uvicorn":
            flags = ["--port", port, "--lifespan", "off", "--ws-ping-interval", "1000"]
            flags += ["--ssl-certfile", self.certificate, "--ssl-keyfile", self.key] if tls else []
            return [sys.executable, "-m", "uvicorn", "proxy.asgi_app:app", *flags]
        if name == "node":
            return ["node", str(HERE / "node_app.mjs"), port, *tls]
        if name == "grpc":
            return [sys.executable, str(HERE / "grpc_app.py"), port, *tls]
        return self.nginx()

    def nginx(self) -> list[str]:
        ssl, s = ("ssl", "s") if self.has_tls else ("", "")
        text = NGINX.format(**self.ports, certificate=self.certificate, key=self.key, ssl=ssl, s=s, drain=DRAIN_SECONDS)
        (self.directory / "nginx.conf").write_text(text)
        return ["nginx", "-p", str(self.directory), "-c", "nginx.conf", "-e", "stderr"]

    def gateway(self) -> dict[str, Any]:
        scheme, tls = ("https", f"tls.ca_file = '{self.certificate}'") if self.has_tls else ("http", "")
        routes = [
            f"[routes.{app}]\nmatch.path_prefix = '{prefix}'\n{settings}\n{tls}\n"
            f"endpoints = ['{scheme}://127.0.0.1:{self.ports[app]}']\n"
            for app, (prefix, settings) in ROUTES.items()
        ]
        (self.directory / "routes.toml").write_text("".join(routes) + self.extra_routes)
        settings: dict[str, Any] = {
            "listen": f"127.0.0.1:{self.ports['proxy']}",
            "admin_listen": f"127.0.0.1:{self.ports['second']}",
            "routes_file": "routes.toml",
            "drain": {"timeout_seconds": DRAIN_SECONDS},
            # All lanes and their applications share the machine's cores.
            "pool": {"connect_timeout_ms": 10000},
        }
        if self.has_tls:
            settings["tls"] = {"certificate_file": self.certificate, "key_file": self.key}
        return {"service": "gateway", "settings": settings}

    def kill(self, *names: str) -> None:
        for name in names:
            process = self.processes.pop(name)
            # The master process of nginx must stop its worker.
            process.send_signal(signal.SIGTERM if (name, self.via) == ("proxy", "nginx") else signal.SIGKILL)
            process.wait()

    def drain_proxy(self) -> None:
        """Starts a graceful shutdown, and returns when the proxy accepts no more connections."""
        self.processes["proxy"].send_signal(signal.SIGQUIT if self.via == "nginx" else signal.SIGTERM)
        wait_until("the proxy drains", lambda: not is_listening(self.ports["proxy"]))
