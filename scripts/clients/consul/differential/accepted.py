"""Every accepted difference between Consul 1.7.3 and the coordinator, with its reason.

The workload does not contain these requests, whose results differ on purpose:

- Fields that later versions have added, and the verb `get-or-empty`: 1.7.3 rejects them, but current clients send them.
- A new address for an instance on the shared node: it comes from another host, so its checks keep no status.
- Transactions on nodes, services and checks, and the endpoints that the coordinator rejects with 501.
- A transaction that writes a key's current value: Consul returns a `ModifyIndex` that it does not store.
- A rejected registration that would have ended a session: Consul keeps the session, but starts its lock delay.
- `matches` on an absent map key, which Consul treats as a match.
- Session IDs that are not UUIDs, for which Consul returns an internal error.
- Service names with `/`, and keys above 4,096 bytes, which the coordinator's store cannot hold.
- `Definition` in a catalog check, which the coordinator does not store, and PTR queries, which it does not serve.
- Keys with `//` or `..`, for which Consul's HTTP router returns a redirect.
- `agent/self`, `agent/members`, `status` and `operator`, which describe the servers themselves.
"""

import json
from typing import Any

from .messages import AGENT_NODE, HOSTS, Request, Response, host_node

LOCKED_AND_WRITTEN_KEY = "lock/shared"
"""A plain write resets `LockIndex` in Consul and keeps it here, so it is not compared for this key."""

RETAGGED_INSTANCES = ("web-2", "db-2", "renamed")
"""Consul leaves old tags in the `ServiceTags` of checks, so they are not compared for instances whose tags change."""

RENAMED_INSTANCE = "renamed"
"""Has no checks, because Consul would keep listing them under the previous service name."""

SIGNIFICANT_ERRORS = ("invalid session", "Invalid Session TTL", "No path to datacenter")
"""Clients look for these texts with status 500. Other error texts are for people, and are not compared."""

IGNORED_FIELDS = {
    "CreateIndex": "index values differ; `indexes` checks how they move",
    "ModifyIndex": "index values differ; `indexes` checks how they move",
    "What": "error text of a transaction; its `OpIndex` is compared",
    "ContentHash": "opaque",
    **dict.fromkeys(["Proxy", "Connect", "ServiceProxy", "ServiceConnect", "ServiceKind"], "Connect is not supported"),
    **dict.fromkeys(
        ["Index", "LastContact", "KnownLeader", "ConsistencyLevel"],
        "undocumented fields of a read-only transaction; clients read the headers",
    ),
}


def accepted_statuses(request: Request, consul: Response, agent_ids: set[str]) -> set[int]:
    """The statuses that the coordinator may return. `agent_ids` are the services and checks before the request."""
    if consul.status == 500 and not significant_error(consul):
        # A client's mistake is a 4xx, as in current versions of Consul.
        return {400, 404}
    if request.endpoint in ("agent/service/deregister", "agent/check/deregister") and request.subject not in agent_ids:
        # Current versions of Consul return 404; 1.7.3 returns 200.
        return {404}
    return {consul.status}


def significant_error(response: Response) -> str:
    return next((text for text in SIGNIFICANT_ERRORS if str(response.body).startswith(text)), "")


def is_accepted_value(consul: Any, candidate: Any) -> bool:
    """An empty list or map is safe for every client where Consul returns `null`. The reverse is not."""
    return consul is None and candidate in ([], {})


def normalize(request: Request, response: Response) -> Any:
    """Returns the body without the parts that may differ."""
    if request.method == "DNS":
        return normalize_dns(request, response.body)
    # These endpoints report health in the status, and have a regular body.
    is_health_report = request.endpoint.startswith("agent/health/") and response.status in (429, 503)
    if response.status not in (200, 409) and not is_health_report:
        return significant_error(response)
    if request.endpoint == "agent/health/service/name" and response.body == "maintenance":
        # Consul reports a random one of the instances that are critical or in maintenance.
        return "critical"
    body = normalize_value(response.body)
    if request.endpoint == "catalog/services":
        # Consul returns the tags of a service in random order.
        return {name: sorted(tags) for name, tags in body.items()}
    return body


def normalize_value(value: Any) -> Any:
    if isinstance(value, list):
        items = [normalize_value(item) for item in value]
        # Only keys and the results of a transaction have a documented order.
        return sorted(items, key=identity) if items and identity(items[0]) else items
    if not isinstance(value, dict):
        return value
    ignored = [*IGNORED_FIELDS]
    if str(value.get("Key")).endswith(LOCKED_AND_WRITTEN_KEY):
        ignored.append("LockIndex")
    if "CheckID" in value and value.get("ServiceID") in RETAGGED_INSTANCES:
        ignored.append("ServiceTags")
    if value.get("Node") in (AGENT_NODE, *map(host_node, HOSTS)) and "Address" in value:
        # The identity of an agent's node.
        ignored += ["ID", "Meta", "NodeMeta", "TaggedAddresses"]
    if "Services" in value:
        # The service `consul` describes the servers themselves.
        services = {name: entry for name, entry in value["Services"].items() if entry["Service"] != "consul"}
        value = value | {"Services": services}
    if "NodeChecks" in value and value.get("Checks") is None:
        # Consul omits a session's `Checks` where the coordinator returns `null`.
        ignored.append("Checks")
    if delayed := [error for error in value.get("Errors") or [] if "lock delay" in error["What"]]:
        # Consul checks lock delays first, and then reports no other errors of the transaction.
        value = value | {"Errors": delayed}
    if "AggregatedStatus" in value:
        # Unlike the other endpoints, `agent/health` has an empty `Type` and a `Definition` of zero values in Consul.
        value = value | {"Checks": [check | {"Type": "", "Definition": {}} for check in value["Checks"] or []]}
    for name in value.keys() & {"TaggedAddresses", "ServiceTaggedAddresses"}:
        # Consul's agent adds copies of a service's own address under these tags.
        addresses = {tag: entry for tag, entry in (value[name] or {}).items() if not tag.endswith(("_ipv4", "_ipv6"))}
        value = value | {name: addresses}
        if not addresses:
            ignored.append(name)
    return {name: normalize_value(field) for name, field in value.items() if name not in ignored}


def identity(entry: Any) -> str:
    """The fields that identify a node, an instance, a check or a session; empty for any other value."""
    if not isinstance(entry, dict):
        return ""
    fields = [entry[name] for name in ("Node", "Service", "CheckID", "ServiceID", "ID") if name in entry]
    return "".join(identity(field) if isinstance(field, dict) else json.dumps(field) for field in fields)


def normalize_dns(request: Request, body: dict[str, Any]) -> dict[str, Any]:
    # The serial number of the SOA record is the current time.
    authority = [record.partition(" SOA ")[0] for record in body["authority"]]
    if ".node." in str(request.subject):
        # Consul omits the SOA record that RFC 2308 recommends if a node has no address of the requested type.
        authority = []
    if request.has("udp"):
        # Without EDNS, the response has three random records.
        return {"flags": body["flags"], "answer": len(body["answer"]), "authority": authority}
    # Records are shuffled. Consul repeats additional records, and adds node metadata as TXT records.
    additional = sorted({record for record in body["additional"] if " IN TXT " not in record})
    return {"flags": body["flags"], "answer": sorted(body["answer"]), "authority": authority, "additional": additional}
