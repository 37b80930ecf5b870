"""The hot paths: the service, the request and the expected response of each."""

import json
from base64 import b64encode
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from random import Random

from qa.servers import TIMEOUT_SECONDS, Response

from .lockstep import Request

VALUE = Random(0).randbytes(128).hex().encode()
TOPIC = "/v1/topics/bench"


@dataclass
class HotPath:
    service: str
    request: Callable[[Random], Request]
    succeeded: Callable[[Response], bool]
    """Checks the body of a 2xx response."""
    create: str | None = None
    """A resource to create with `PUT` before the first request."""
    route: Callable[[int, Path], str] | None = None
    """For a proxy: returns the settings that forward to an upstream's port. It may write files to the directory."""
    settings: str = ""
    host: str = "127.0.0.1"

    @property
    def program(self) -> str:
        return f"quartet-{self.service}"

    def all_settings(self, upstream_port: int, directory: Path) -> str:
        return self.settings + (self.route(upstream_port, directory) if self.route else "")


def gateway_route(upstream_port: int, directory: Path) -> str:
    (directory / "routes.toml").write_text(
        f'[routes.bench]\nmatch = {{ path_prefix = "/bench" }}\nendpoints = ["http://127.0.0.1:{upstream_port}"]\n'
    )
    # Under Valgrind, opening the connections can exceed the default timeout. No counted request opens one.
    return f'routes_file = "routes.toml"\npool.connect_timeout_ms = {TIMEOUT_SECONDS * 1000}\n'


def random_key(random: Random) -> str:
    return f"key-{random.getrandbits(48):012x}"


def etcd_put(random: Random) -> Request:
    body = {"key": b64encode(random_key(random).encode()).decode(), "value": b64encode(VALUE).decode()}
    return Request("POST", "/v3/kv/put", json.dumps(body).encode(), "application/json")


PATHS = {
    "gateway": HotPath(
        "gateway",
        lambda _: Request("GET", "/bench/small"),
        lambda response: response.body == VALUE,
        route=gateway_route,
    ),
    "publish": HotPath(
        "broker",
        lambda _: Request("POST", f"{TOPIC}/messages", VALUE),
        lambda response: [partition["count"] for partition in response.json()] == [1],
        create=TOPIC,
    ),
    "replica-put": HotPath(
        "replica",
        lambda random: Request("PUT", f"/v1/kv/{random_key(random)}", VALUE),
        lambda response: response.json().get("acked_by") == 1,
    ),
    "coordinator-put": HotPath(
        "coordinator",
        etcd_put,
        lambda response: "revision" in response.json().get("header", {}),
    ),
}
