"""The training plan of the gateway."""

from typing import Any

from qa.servers import TIMEOUT_SECONDS

from ..cluster import Configuration, NodeGroup
from ..plan import Plan
from . import proxy, routes, services


def groups(configuration: Configuration) -> list[NodeGroup]:
    settings: dict[str, Any] = {
        # A loaded machine can exceed the default timeout, and can stall for the whole window of the retry budget.
        "pool": {"connect_timeout_ms": TIMEOUT_SECONDS * 1000},
        "retry_budget": {"floor_per_second": 100},
    }
    if configuration.secure:
        settings["access_log"] = {"file": "access.log"}
        settings["trusted_proxies"] = ["127.0.0.1"]
    return [NodeGroup("gateway", settings=settings), *map(NodeGroup, ("broker", "replica", "coordinator"))]


PLAN = Plan(
    "gateway",
    groups,
    prepare=routes.prepare,
    loads=[*proxy.LOADS, *services.LOADS],
    # Gateways do not communicate with each other, so further nodes would run the same code.
    configurations=(
        Configuration(0.6),
        Configuration(0.2, secure=True),
        Configuration(0.12, trace_detail="full"),
        Configuration(0.08, secure=True, trace_detail="compact"),
    ),
)
