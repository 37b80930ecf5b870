"""Sends requests to one server, with that server's session IDs and indexes in place of the placeholders."""

import json
import select
import time
from collections.abc import Callable
from contextlib import closing
from http.client import HTTPConnection
from typing import Any
from urllib.parse import quote

import dns.flags
import dns.message
import dns.query
import dns.rrset

from .messages import AGENT_NODE, KeyIndex, Request, Response, SessionId, host_node

TIMEOUT_SECONDS = 60
UNKNOWN_SESSION = "00000000-0000-4000-8000-000000000000"


def wait_until(what: str, condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(f"timed out waiting until {what}")
        time.sleep(0.02)


class Client:
    def __init__(self, ports: list[int], *, is_consul: bool, host: str | None = None) -> None:
        """`ports` start with those of HTTP and DNS. `host` is the client's address if it has a node of its own."""
        self.is_consul = is_consul
        self.ports = ports
        self.host = host
        self.node = host_node(host) if host else AGENT_NODE
        self.sessions: dict[SessionId, str] = {}
        self.connection = self.connect()

    def connect(self) -> HTTPConnection:
        return HTTPConnection("127.0.0.1", self.ports[0], TIMEOUT_SECONDS, (self.host or "127.0.0.1", 0))

    def compact(self) -> None:
        """Discards the coordinator's history through its native API."""
        with closing(HTTPConnection("127.0.0.1", self.ports[2], TIMEOUT_SECONDS)) as connection:
            connection.request("GET", "/v1/cluster")
            revision = self.read(connection).body["revision"]
            connection.request("POST", "/v1/compact", json.dumps({"revision": revision}))
            # The status 410 means that nothing has changed since the last compaction.
            if (response := self.read(connection)).status not in (200, 410):
                raise RuntimeError(f"the compaction returned {response.status}: {response.body}")

    def discard_closed_connection(self) -> None:
        """Makes the next request reconnect if the server has closed the connection because it was idle."""
        if self.connection.sock is None:
            return
        # Between requests, only the end of the stream makes the socket readable.
        readable, _, _ = select.select([self.connection.sock], [], [], 0)
        if readable:
            self.connection.close()

    def send(self, request: Request) -> Response:
        if request.method == "DNS":
            return self.query_dns(request)
        self.discard_closed_connection()
        try:
            self.write(self.connection, request)
            response = self.read(self.connection)
        except OSError:
            self.connection.close()
            raise
        if response.status == 413:
            # A server may close the connection instead of reading the rest of the body.
            self.connection.close()
        if request.creates and response.status == 200:
            self.sessions[request.creates] = response.body["ID"]
            response.body["ID"] = request.creates.name
        return response

    def get(self, endpoint: str, subject: str | None = None) -> Any:
        response = self.send(Request("GET", endpoint, subject))
        if response.status != 200:
            raise RuntimeError(f"GET /v1/{endpoint} returned {response.status}: {response.body}")
        return response.body

    def write(self, connection: HTTPConnection, request: Request) -> None:
        path = f"/v1/{request.endpoint}"
        if request.subject is not None:
            path += "/" + quote(self.resolve(request.subject), safe="/:")
        query = "&".join(
            name if value is None else f"{name}={quote(str(self.resolve(value)), safe='')}"
            for name, value in request.parameters
        )
        body = request.body
        if body is not None and not isinstance(body, bytes):
            body = json.dumps(body, default=self.resolve).encode()
        connection.request(request.method, f"{path}?{query}" if query else path, body)

    def read(self, connection: HTTPConnection) -> Response:
        """Reads a response, with session names in place of their IDs."""
        response = connection.getresponse()
        text = response.read().decode(errors="backslashreplace")
        for session, session_id in self.sessions.items():
            text = text.replace(session_id, session.name)
        is_json = text and response.getheader("Content-Type", "").startswith("application/json")
        index = response.getheader("X-Consul-Index")
        names = ("X-Consul-KnownLeader", "X-Consul-LastContact")
        headers = tuple(f"{name}: {response.getheader(name)}" for name in names if response.getheader(name))
        return Response(response.status, json.loads(text) if is_json else text, int(index) if index else None, headers)

    def resolve(self, value: str | SessionId | KeyIndex) -> Any:
        if isinstance(value, SessionId):
            return self.sessions.get(value, UNKNOWN_SESSION)
        if isinstance(value, KeyIndex):
            response = self.send(Request("GET", "kv", value.key))
            return response.body[0][value.field] if response.status == 200 else 0
        return value

    def query_dns(self, request: Request) -> Response:
        query = dns.message.make_query(str(request.subject), request.endpoint)
        if request.has("edns"):
            query.use_edns(payload=int(str(dict(request.parameters)["edns"] or 4096)))
        exchange = dns.query.tcp if request.has("tcp") else dns.query.udp
        reply = exchange(query, "127.0.0.1", TIMEOUT_SECONDS, self.ports[1], one_rr_per_rrset=True)

        def records(section: list[dns.rrset.RRset]) -> list[str]:
            return [record.to_text() for record in section]

        body = {
            "flags": dns.flags.to_text(reply.flags),
            "answer": records(reply.answer),
            "authority": records(reply.authority),
            "additional": records(reply.additional),
        }
        return Response(reply.rcode(), body)

    def wait_for_catalog(self) -> None:
        """Waits until Consul's agent has synced its state to the catalog. The coordinator must need no such wait."""
        if self.is_consul:
            wait_until("Consul's catalog matches its agent", self.catalog_matches_agent)

    def catalog_matches_agent(self) -> bool:
        def summary(entries: Any, fields: str) -> set[str]:
            values = ([entry.get(field) or None for field in fields.split()] for entry in entries)
            return {json.dumps(value, sort_keys=True) for value in values if value[0] not in ("consul", "serfHealth")}

        service = "ID Service Tags Address TaggedAddresses Port Meta Weights"
        check = "CheckID Name Status Output Notes ServiceID"
        services = (self.get("catalog/node", self.node) or {"Services": {}})["Services"].values()
        if summary(services, service) != summary(self.get("agent/services").values(), service):
            return False
        return summary(self.get("health/node", self.node), check) == summary(self.get("agent/checks").values(), check)

    def reset(self) -> None:
        """Removes all sessions, keys, services, checks and catalog nodes."""
        for session in self.sessions:
            self.send(Request("PUT", "session/destroy", session))
        self.sessions.clear()
        self.send(Request("DELETE", "kv", "", (("recurse", None),)))
        self.send(Request("PUT", "agent/maintenance", None, (("enable", "false"),)))
        for kind in ("service", "check"):
            for name in self.get(f"agent/{kind}s"):
                self.send(Request("PUT", f"agent/{kind}/deregister", name))
        for node in self.get("catalog/nodes"):
            if node["Node"] != AGENT_NODE:
                self.send(Request("PUT", "catalog/deregister", body={"Node": node["Node"]}))
        self.wait_for_catalog()
