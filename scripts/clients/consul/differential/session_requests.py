"""Generates requests for sessions."""

from typing import Any

from .choices import Choices
from .messages import AGENT_NODE, Request, SessionId
from .registry_requests import CATALOG_NODES, NODE_CHECKS, RegistryRequests

LOCK_DELAY_SECONDS = 60
"""The only lock delay besides 0. It outlasts a round, so no result depends on timing."""


class SessionRequests:
    def __init__(self, choices: Choices, registry: RegistryRequests) -> None:
        self.choices = choices
        self.registry = registry
        self.count = 0
        self.durable: list[SessionId] = []
        """The sessions that depend on no check that can fail, and have not been destroyed."""

    def pick(self) -> SessionId:
        """A recent session, which may have ended or may have been rejected."""
        if self.durable and self.choices.chance(0.55):
            return self.choices.choice(self.durable[-2:])
        return SessionId(f"session-{self.count - self.choices.choice([0, 0, 0, 1, 1, 2, 3])}")

    def request(self, fields: dict[str, Any]) -> Request:
        choices = self.choices
        self.count += 1
        delay = choices.choice(["0s", "0s", "0ms", f"{LOCK_DELAY_SECONDS}s", LOCK_DELAY_SECONDS])
        body = {"LockDelay": delay, **fields} | choices.some_fields(
            0.5,
            Name=choices.choice(["", "leader", "é"]),
            TTL=choices.choice(["1h", "3600000ms", "24h", ""]),
            Behavior=choices.choice(["release", "delete", "delete"]),
        )
        return Request(
            "PUT", "session/create", body=choices.vary_case(body), creates=SessionId(f"session-{self.count}")
        )

    def create(self) -> list[Request]:
        node = self.choices.choice(CATALOG_NODES)
        check = self.choices.choice(NODE_CHECKS)
        variants: list[dict[str, Any]] = [
            {"Node": AGENT_NODE},
            {"Checks": []},
            {"Checks": ["serfHealth", check]},
            {"Node": node},
            {"Node": node, "NodeChecks": []},
            {"Node": node, "NodeChecks": [check]},
        ]
        if self.choices.chance(0.5):
            return [self.request(self.choices.choice(variants))]
        request = self.request({})
        assert request.creates is not None
        self.durable.append(request.creates)
        return [request]

    def create_with_check(self) -> list[Request]:
        """Makes a check pass, and creates a session that depends on it."""
        node, check, setup = self.registry.passing_check()
        variants: list[dict[str, Any]] = [{"NodeChecks": [check]}, {"NodeChecks": [], "ServiceChecks": [{"ID": check}]}]
        if node == AGENT_NODE:
            variants.append({"Checks": ["serfHealth", check]})
        return [*setup, self.request({"Node": node, **self.choices.choice(variants)})]

    def destroy(self) -> list[Request]:
        session = self.pick()
        self.durable = [other for other in self.durable if other != session]
        return [Request("PUT", "session/destroy", session)]

    def renew(self) -> list[Request]:
        return [Request("PUT", "session/renew", self.pick(), is_no_op=True)]

    def read(self) -> list[Request]:
        options = self.choices.read_options()
        if self.choices.chance(0.6):
            return [Request("GET", "session/info", self.pick(), options)]
        return [Request("GET", "session/node", self.choices.choice([AGENT_NODE, *CATALOG_NODES]), options)]
