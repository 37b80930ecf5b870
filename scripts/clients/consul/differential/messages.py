"""Requests and responses, independent of the server that they are exchanged with."""

import json
from dataclasses import dataclass
from typing import Any

AGENT_NODE = "quartet"
HOSTS = ("127.0.4.1", "127.0.4.2", "127.0.4.3")


def host_node(address: str) -> str:
    """The name of the node of a client with this address."""
    return "ip-" + address.replace(".", "-")


@dataclass(frozen=True)
class SessionId:
    """Placeholder for the ID that a server gave to a session; an unknown ID if it created none."""

    name: str


@dataclass(frozen=True)
class KeyIndex:
    """Placeholder for the `CreateIndex` or `ModifyIndex` of a key on a server; 0 if the key is absent."""

    key: str
    field: str


Parameters = tuple[tuple[str, str | SessionId | KeyIndex | None], ...]
"""A query string. A parameter whose value is `None` is sent without `=`."""


@dataclass(frozen=True)
class Request:
    method: str
    endpoint: str
    """The fixed part of the path, after `/v1/`."""
    subject: str | SessionId | None = None
    """The key, name or ID that follows the endpoint."""
    parameters: Parameters = ()
    body: Any = None
    """Sent unchanged if it is bytes, and as JSON otherwise."""
    creates: SessionId | None = None
    is_no_op: bool = False
    """Set on a write that changes nothing, such as a repeated heartbeat. It must not move any index."""

    def has(self, parameter: str) -> bool:
        return any(name == parameter for name, _ in self.parameters)

    def __str__(self) -> str:
        path = self.endpoint if self.subject is None else f"{self.endpoint}/{self.subject}"
        query = "&".join(name if value is None else f"{name}={value}" for name, value in self.parameters)
        body = repr(self.body[:80]) if isinstance(self.body, bytes) else json.dumps(self.body, default=str)
        return f"{self.method} /v1/{path}{query and '?'}{query} {'' if self.body is None else body[:900]}".strip()


def dns_request(name: str, record_type: str, transport: str) -> Request:
    """A DNS query over `tcp`, `edns` or plain `udp`. The response has the RCODE as its status."""
    return Request("DNS", record_type, name, ((transport, None),))


@dataclass
class Response:
    status: int
    body: Any
    """Parsed if it is JSON, and text otherwise."""
    index: int | None = None
    headers: tuple[str, ...] = ()
    """The headers of blocking queries that the response has, apart from the index."""
