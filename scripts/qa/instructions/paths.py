"""The hot paths: the service, the request and the expected response of each."""

from __future__ import annotations

import json
from base64 import b64encode
from collections.abc import Callable
from dataclasses import dataclass
from random import Random

from qa.servers import Response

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
    proxied: bool = False
    """The service forwards the requests to an upstream, which responds with `VALUE`."""

    @property
    def program(self) -> str:
        return f"quartet-{self.service}"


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
        proxied=True,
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
