"""Generates requests that register and update services, checks and nodes."""

from dataclasses import replace
from typing import Any

from .accepted import RENAMED_INSTANCE, RETAGGED_INSTANCES
from .choices import Choices
from .messages import AGENT_NODE, Request

SERVICES = ["web", "db", "web-admin"]
HOST_NAME_SERVICE = "external"
"""Has at most one instance: with several, Consul picks between a CNAME and addresses at random."""
INSTANCES = {"web": "web", "web-1": "web", "web-2": "web", "web:3@x": "web", "db-1": "db", "db-2": "DB"}
ADDRESSES = ["127.0.1.1", "127.0.1.2", "127.0.1.3", "127.0.1.4", "::1", ""]
CATALOG_NODES = ["n1", "n2"]
NODE_CHECKS = ["disk", "load"]
TAGS = ["primary", "v1", "V2", "a.b", "traefik.enable=true"]
STATUSES = ["passing", "passing", "warning", "critical"]


class RegistryRequests:
    def __init__(self, choices: Choices, *, has_host_nodes: bool = False) -> None:
        self.choices = choices
        self.fixed_addresses = {} if has_host_nodes else {instance: choices.choice(ADDRESSES) for instance in INSTANCES}
        """On the shared node, another address means another host; see `accepted`."""
        self.tags = {instance: self.random_tags() for instance in INSTANCES}
        self.checks = [*NODE_CHECKS]
        """The IDs of the agent's checks that have been requested so far."""

    def random_tags(self) -> list[str]:
        return self.choices.sample(TAGS, self.choices.randrange(4))

    def instance(self) -> str:
        return self.choices.choice(list(INSTANCES))

    def check(self) -> str:
        return self.choices.choice(self.checks[-6:])

    def service_fields(self, instance: str, node: str) -> dict[str, Any]:
        choices = self.choices
        # Distinct ports: of two instances with one address and port, Consul's DNS returns a random one.
        port = (
            8000 + 100 * [AGENT_NODE, *CATALOG_NODES].index(node) + 10 * [*INSTANCES, RENAMED_INSTANCE].index(instance)
        )
        tags = self.random_tags() if instance in RETAGGED_INSTANCES else self.tags[instance]
        fields: dict[str, Any] = {"Port": port + choices.randrange(2)}
        fields["Tags"] = tags if tags or choices.chance(0.5) else None
        fields |= choices.some_fields(0.2, TaggedAddresses={"wan": {"Address": "127.0.8.1", "Port": 80}})
        if node != AGENT_NODE:
            fields |= choices.some_fields(0.2, EnableTagOverride=True)
        fields |= choices.some_fields(0.6, Address=choices.choice(ADDRESSES))
        if node == AGENT_NODE and instance in self.fixed_addresses:
            fields["Address"] = self.fixed_addresses[instance]
        return fields | choices.some_fields(
            0.6,
            Meta=choices.some_fields(0.6, version=choices.choice(["1", "12", ""]), **{"a-b": "é"}),
            Weights={"Passing": choices.randint(1, 9), "Warning": choices.randint(0, 2)},
        )

    def ttl_check(self) -> dict[str, Any]:
        return {"TTL": "1h"} | self.choices.some_fields(0.6, Status=self.choices.choice(STATUSES), Notes="a note")

    def register_service(self) -> list[Request]:
        choices, instance = self.choices, self.instance()
        body = {"Name": INSTANCES[instance], **self.service_fields(instance, AGENT_NODE)}
        if instance != body["Name"]:
            body["ID"] = instance
        default = f"service:{instance}"
        named = self.ttl_check() | {"CheckID": f"{instance}-own", "Name": "own"}
        variants: list[tuple[dict[str, Any], list[str]]] = [
            ({}, []),
            ({"Check": {}}, []),
            ({"Check": self.ttl_check()}, [default]),
            ({"Check": self.ttl_check()}, [default]),
            ({"Checks": [self.ttl_check()]}, [default]),
            ({"Checks": [self.ttl_check(), self.ttl_check()]}, [f"{default}:1", f"{default}:2"]),
            ({"Check": self.ttl_check(), "Checks": [named]}, [f"{default}:1", named["CheckID"]]),
        ]
        checks, check_ids = choices.choice(variants)
        self.checks += check_ids
        parameters = choices.some_parameters(0.3, ("replace-existing-checks", choices.choice([None, "true", "false"])))
        return [Request("PUT", "agent/service/register", None, parameters, choices.vary_case(body | checks))]

    def register_special_service(self) -> list[Request]:
        """Registers an instance under a changing service name, or one whose address is a host name."""
        if self.choices.chance(0.3):
            body = {"Name": HOST_NAME_SERVICE, "Address": "db.example.test", "Port": 5432}
        else:
            body = {"ID": RENAMED_INSTANCE, "Name": self.choices.choice(SERVICES)}
            body |= self.service_fields(RENAMED_INSTANCE, AGENT_NODE)
        return [Request("PUT", "agent/service/register", body=body)]

    def deregister_service(self) -> list[Request]:
        return [Request("PUT", "agent/service/deregister", self.choices.choice([*INSTANCES, RENAMED_INSTANCE]))]

    def register_check(self) -> list[Request]:
        if self.choices.chance(0.5):
            body = {"Name": self.choices.choice(NODE_CHECKS)}
        else:
            instance = self.instance()
            body = {"ID": f"{instance}-extra", "Name": "extra", "ServiceID": instance}
        self.checks.append(body.get("ID", body["Name"]))
        return [Request("PUT", "agent/check/register", body=self.choices.vary_case(body | self.ttl_check()))]

    def deregister_check(self) -> list[Request]:
        return [Request("PUT", "agent/check/deregister", self.check())]

    def update_check(self) -> list[Request]:
        choices = self.choices
        output = choices.choice(["ok", "two\nlines & é", ""])
        if choices.chance(0.4):
            body = {"Status": choices.choice(STATUSES), "Output": output}
            request = Request("PUT", "agent/check/update", self.check(), body=choices.vary_case(body))
        else:
            endpoint = "agent/check/" + choices.choice(["pass", "pass", "warn", "fail"])
            request = Request("PUT", endpoint, self.check(), choices.some_parameters(0.5, ("note", output)))
        return [request, replace(request, is_no_op=True)] if choices.chance(0.3) else [request]

    def maintenance(self) -> list[Request]:
        choices = self.choices
        reason = choices.some_parameters(0.6, ("reason", choices.choice(["upgrade", "a b"])))
        if choices.chance(0.25):
            enable = choices.choice(["true", "false", "false"])
            return [Request("PUT", "agent/maintenance", None, (("enable", enable), *reason))]
        enable = choices.choice(["true", "True", "false", "0"])
        return [Request("PUT", "agent/service/maintenance", self.instance(), (("enable", enable), *reason))]

    def node_fields(self, node: str) -> dict[str, Any]:
        address = f"127.0.{2 + CATALOG_NODES.index(node)}.{self.choices.choice([1, 1, 2])}"
        meta = {"rack": self.choices.choice(["r1", "r2"])} | self.choices.some_fields(0.5, os="linux")
        fields: dict[str, Any] = {"Node": node, "Address": address}
        if node == CATALOG_NODES[0]:
            fields["ID"] = "40e4a748-2192-161a-0510-9bf59fe950b5"
        return fields | self.choices.some_fields(0.7, NodeMeta=meta, TaggedAddresses={"wan": "127.0.8.2"})

    def catalog_check(self, **fields: str) -> dict[str, Any]:
        return fields | self.choices.some_fields(0.8, Status=self.choices.choice(STATUSES), Output="out", Notes="note")

    def register_in_catalog(self) -> list[Request]:
        choices, instance = self.choices, self.instance()
        node = choices.choice(CATALOG_NODES)
        service = {"ID": instance, "Service": INSTANCES[instance], **self.service_fields(instance, node)}
        body = self.node_fields(node) | choices.some_fields(0.8, Service=service)
        body |= choices.some_fields(
            0.3,
            Check=self.catalog_check(CheckID=f"service:{instance}", Name="alive", ServiceID=instance),
            Checks=[self.catalog_check(Name=choices.choice(NODE_CHECKS))],
        )
        if "Check" in body and "Service" not in body:
            # This registration may be rejected, so it must not also end a session; see `accepted`.
            body.pop("Checks", None)
        body |= choices.some_fields(0.15, SkipNodeUpdate=True, Datacenter="dc1")
        return [Request("PUT", "catalog/register", body=choices.vary_case(body))]

    def deregister_from_catalog(self) -> list[Request]:
        instance = self.instance()
        check = self.choices.choice([*NODE_CHECKS, f"service:{instance}"])
        body = self.choices.some_fields(0.55, ServiceID=instance, CheckID=check)
        return [Request("PUT", "catalog/deregister", body={"Node": self.choices.choice(CATALOG_NODES), **body})]

    def passing_check(self) -> tuple[str, str, list[Request]]:
        """Returns a node, a check of that node, and requests that make the check pass."""
        node = self.choices.choice([AGENT_NODE, AGENT_NODE, *CATALOG_NODES])
        if node != AGENT_NODE:
            check = self.choices.choice(NODE_CHECKS)
            body = self.node_fields(node) | {"Check": {"Name": check, "Status": "passing"}}
            return node, check, [Request("PUT", "catalog/register", body=body)]
        setup = self.register_check() if self.choices.chance(0.5) else self.register_service()
        return node, self.checks[-1], [*setup, Request("PUT", "agent/check/pass", self.checks[-1])]
