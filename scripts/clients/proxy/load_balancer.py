"""The PROXY protocol behind a real HAProxy in TCP mode. Each client connects from a loopback address of its own."""

import http.client
import http.server
import json
import socket
import ssl
import subprocess
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from qa import launcher

from .lanes import free_port, is_listening, wait_until

BALANCER = "127.0.0.2"
CONNECTIONS_PER_CLIENT = 8
SHARED_SETTINGS: dict[str, Any] = {
    "proxy_protocol": {"trusted": [BALANCER]},
    "limits": {"max_connections": 256, "address_share": CONNECTIONS_PER_CLIENT / 256},
}
# The HAProxy server option of each frontend, and the listener that it connects to.
FRONTENDS = {
    "v1": ("send-proxy", "plain"),
    "v2": ("send-proxy-v2 proxy-v2-options crc32c", "plain"),
    "v1+tls": ("send-proxy", "tls"),
    "v2+tls": ("send-proxy-v2", "tls"),
    "redis": ("send-proxy-v2", "redis"),
}
ROUTES = {
    "open": "",
    "office": "auth.allow = ['127.1.0.0/24']",
    "limited": "policy.rate_limit = { requests = 1, per_seconds = 86400, by = 'client' }",
    "sticky": "sticky = {}",
}


class Application(http.server.BaseHTTPRequestHandler):
    """Returns `X-Forwarded-For` and its own port for a GET, and collects the spans of a POST."""

    spans: list[bytes] = []  # noqa: RUF012

    def do_GET(self) -> None:
        self.respond(f"{self.headers['x-forwarded-for']} {self.connection.getsockname()[1]}".encode())

    def do_POST(self) -> None:
        self.spans.append(self.rfile.read(int(self.headers["content-length"])))
        self.respond(b"{}")

    def respond(self, body: bytes) -> None:
        self.send_response(200)
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_arguments: object) -> None:
        pass


class ApplicationServer(http.server.ThreadingHTTPServer):
    request_queue_size = 128


class Site:
    """HAProxy in front of a gateway and a replica, which trust only HAProxy's address."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.listeners = {name: free_port() for name in ("plain", "tls", "admin", "redis")}
        self.frontends = {name: free_port() for name in FRONTENDS}
        self.tls = ssl.create_default_context(cafile=directory / "server.pem")

    @contextmanager
    def running(self) -> Iterator[None]:
        with ExitStack() as stack:
            urls = []
            for _ in range(3):
                server = stack.enter_context(ApplicationServer(("127.0.0.1", 0), Application))
                threading.Thread(target=server.serve_forever, daemon=True).start()
                stack.callback(server.shutdown)
                urls.append(f"http://127.0.0.1:{server.server_port}")
            stack.enter_context(launcher.cluster([self.gateway(urls), self.replica()], self.directory))
            wait_until("the replica is ready", lambda: ping(self.connect(self.listeners["redis"], "127.0.0.1")))
            self.start(stack, self.haproxy())
            wait_until("HAProxy listens", lambda: all(is_listening(port) for port in self.frontends.values()))
            yield

    def start(self, stack: ExitStack, command: list[str]) -> None:
        log = stack.enter_context((self.directory / f"{command[0]}.log").open("ab"))
        process = stack.enter_context(subprocess.Popen(command, cwd=self.directory, stdout=log, stderr=log))
        stack.callback(process.kill)

    def gateway(self, urls: list[str]) -> dict[str, Any]:
        routes = [
            f"[routes.{name}]\nmatch.path_prefix = '/{name}'\nendpoints = {urls}\n{settings}\n"
            for name, settings in ROUTES.items()
        ]
        (self.directory / "routes.toml").write_text("".join(routes))
        settings = {
            "listen": f"127.0.0.1:{self.listeners['tls']}",
            "extra_listen": [f"http://127.0.0.1:{self.listeners['plain']}"],
            "admin_listen": f"http://127.0.0.1:{self.listeners['admin']}",
            "tls": {"certificate_file": "server.pem", "key_file": "server.key"},
            "routes_file": "routes.toml",
            "access_log": {"file": "access.log"},
            "telemetry": {"otlp_endpoint": urls[0], "otlp_protocol": "http/json"},
            "pool": {"connect_timeout_ms": 10000},
        }
        return {"service": "gateway", "settings": SHARED_SETTINGS | settings}

    def replica(self) -> dict[str, Any]:
        redis = {"listen": [f"127.0.0.1:{self.listeners['redis']}"]}
        return {"service": "replica", "settings": SHARED_SETTINGS | {"redis": redis}}

    def haproxy(self) -> list[str]:
        text = "global\n maxconn 400\ndefaults\n mode tcp\n timeout connect 30s\n timeout client 60s\n"
        text += " timeout server 60s\n"
        for index, (name, (option, listener)) in enumerate(FRONTENDS.items()):
            text += f"listen frontend{index}\n bind 127.0.0.1:{self.frontends[name]}\n"
            text += f" server node 127.0.0.1:{self.listeners[listener]} source {BALANCER} {option} check\n"
        (self.directory / "haproxy.cfg").write_text(text)
        return ["haproxy", "-db", "-f", "haproxy.cfg"]

    def connect(self, port: int, client: str) -> socket.socket:
        connection = socket.create_connection(("127.0.0.1", port), timeout=60, source_address=(client, 0))
        if port in (self.frontends["v1+tls"], self.frontends["v2+tls"]):
            return self.tls.wrap_socket(connection, server_hostname="localhost")
        return connection

    def get(self, port: int, path: str, client: str = "127.0.0.1", preamble: str = "") -> tuple[int, str]:
        with self.connect(port, client) as connection:
            return request(connection, path, preamble)


def request(connection: socket.socket, path: str, preamble: str = "") -> tuple[int, str]:
    head = f"GET {path} HTTP/1.1\r\nhost: localhost\r\nx-forwarded-for: 127.1.0.99\r\n\r\n"
    connection.sendall((preamble + head).encode())
    response = http.client.HTTPResponse(connection)
    response.begin()
    return response.status, response.read().decode()


def ping(connection: socket.socket) -> bool:
    try:
        connection.sendall(b"PING\r\n")
        return connection.recv(100) == b"+PONG\r\n"
    except ConnectionError:
        return False


def expect(actual: object, expected: object) -> None:
    if actual != expected:
        raise AssertionError(f"{actual!r}, but expected {expected!r}")


def check_ip_list(site: Site) -> None:
    for name in ("v1", "v2", "v1+tls", "v2+tls"):
        statuses = [site.get(site.frontends[name], "/office", client)[0] for client in ("127.1.0.7", "127.2.0.7")]
        expect((name, statuses), (name, [200, 403]))


def check_forwarded_for(site: Site) -> None:
    """Together, the clients have far more connections than one address may have."""
    clients = [f"127.3.{number // 250}.{number % 250 + 1}" for number in range(500)]

    def forwarded_for(client: str) -> str:
        return site.get(site.frontends["v2+tls"], "/open", client)[1].split()[0]

    with ThreadPoolExecutor(4 * CONNECTIONS_PER_CLIENT) as pool:
        expect(list(pool.map(forwarded_for, clients)), clients)


def check_rate_limit(site: Site) -> None:
    clients = ("127.4.0.1", "127.4.0.1", "127.4.0.2")
    expect([site.get(site.frontends["v1"], "/limited", client)[0] for client in clients], [200, 429, 200])


def check_stickiness(site: Site) -> None:
    def endpoint(client: str) -> str:
        return site.get(site.frontends["v2"], "/sticky", client)[1].split()[1]

    clients = [f"127.5.0.{number}" for number in range(1, 61)]
    endpoints = [endpoint(client) for client in clients]
    expect(len(set(endpoints)), 3)
    expect([endpoint(client) for client in clients], endpoints)


def check_log_and_spans(site: Site) -> None:
    client = "127.6.0.1"
    site.get(site.frontends["v1+tls"], "/open/logged", client)

    def logged_clients() -> list[str]:
        lines = (site.directory / "access.log").read_text().split("\n")[:-1]
        return [json.loads(line)["client"] for line in lines if "/open/logged" in line]

    wait_until("the access log names the client", lambda: logged_clients() == [client])
    wait_until("a span names the client", lambda: any(client.encode() in batch for batch in Application.spans))


def check_connection_limit(site: Site) -> None:
    clients = ["127.7.0.1"] * (CONNECTIONS_PER_CLIENT + 1) + ["127.7.0.2"]
    expected = [True] * CONNECTIONS_PER_CLIENT + [False, True]
    with ExitStack() as stack:
        to_redis = (stack.enter_context(site.connect(site.frontends["redis"], client)) for client in clients)
        expect([ping(connection) for connection in to_redis], expected)
        to_gateway = (stack.enter_context(site.connect(site.frontends["v2"], client)) for client in clients)
        expect([is_served(connection) for connection in to_gateway], expected)


def is_served(connection: socket.socket) -> bool:
    try:
        return request(connection, "/open")[0] == 200
    except ConnectionError:
        return False


def check_forged_header(site: Site) -> None:
    header = "PROXY TCP4 127.1.0.7 127.0.0.1 4711 80\r\n"
    for port in (site.listeners["plain"], site.frontends["v1"], site.frontends["v2"]):
        expect(site.get(port, "/office", "127.8.0.1", header)[0], 400)


def check_health_checks(site: Site) -> None:
    def metrics() -> str:
        return site.get(site.listeners["admin"], "/metrics")[1]

    wait_until("HAProxy has checked the gateway", lambda: 'connections_total{outcome="local"}' in metrics())
    expect('proxy_protocol_connections_total{outcome="invalid"}' in metrics(), False)


CHECKS: dict[str, Callable[[Site], None]] = {
    "IP list": check_ip_list,
    "X-Forwarded-For of 500 clients": check_forwarded_for,
    "rate limit per client": check_rate_limit,
    "stickiness by address": check_stickiness,
    "access log and spans": check_log_and_spans,
    "connection limit per client, for HTTP and Redis": check_connection_limit,
    "forged header": check_forged_header,
    "health checks": check_health_checks,
}


def run(directory: Path) -> list[bool]:
    """Prints and returns the result of each check. `directory` has `server.pem` and `server.key` for localhost."""
    site = Site(directory)
    results = []
    with site.running():
        for name, check in CHECKS.items():
            try:
                check(site)
            except (AssertionError, OSError) as error:
                print(f"FAILED PROXY protocol: {name}\n         {error!r}", flush=True)
                results.append(False)
            else:
                print(f"ok     PROXY protocol: {name}", flush=True)
                results.append(True)
    return results
