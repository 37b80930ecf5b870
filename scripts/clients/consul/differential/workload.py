"""Combines the generators into the requests of one round."""

from collections.abc import Callable
from dataclasses import dataclass

from .choices import Choices
from .invalid_requests import INVALID_REQUESTS
from .kv_requests import KvRequests
from .messages import AGENT_NODE, Request
from .query_requests import QueryRequests
from .registry_requests import RegistryRequests
from .session_requests import SessionRequests

ROUNDS = 4
ACTIONS_PER_ROUND = 120
WATCHED_QUERIES = 4


@dataclass
class Workload:
    requests: list[Request]
    watched: list[Request]
    """Queries that are repeated after every write. The first one lists all keys."""


def generate(seed: int, round_number: int, prefix: str) -> Workload:
    """Even rounds favor keys and locks, odd rounds the registry. All keys start with `prefix`."""
    choices = Choices(f"{seed}/{round_number}")
    registry, queries = RegistryRequests(choices), QueryRequests(choices)
    sessions = SessionRequests(choices, registry)
    kv = KvRequests(choices, prefix, sessions)
    weights: dict[Callable[[], list[Request]], tuple[int, int]] = {
        kv.put: (14, 1),
        kv.delete: (5, 0),
        kv.lock: (14, 5),
        kv.read: (14, 1),
        kv.transaction: (18, 1),
        sessions.create: (5, 1),
        sessions.create_with_check: (3, 4),
        sessions.destroy: (4, 0),
        sessions.renew: (2, 0),
        sessions.read: (3, 1),
        registry.register_service: (1, 9),
        registry.register_special_service: (0, 3),
        registry.deregister_service: (1, 2),
        registry.register_check: (0, 2),
        registry.deregister_check: (1, 2),
        registry.update_check: (4, 9),
        registry.maintenance: (0, 3),
        registry.register_in_catalog: (1, 8),
        registry.deregister_from_catalog: (1, 3),
        queries.service: (0, 20),
        queries.catalog: (0, 12),
        queries.agent: (0, 8),
        queries.dns: (0, 20),
        lambda: [choices.choice(INVALID_REQUESTS)]: (8, 4),
    }
    profile = round_number % 2
    actions = choices.choices(list(weights), [pair[profile] for pair in weights.values()], k=ACTIONS_PER_ROUND)
    requests = [request for action in [sessions.create, *actions] for request in action()]

    watched = [Request("GET", "kv", prefix, (("recurse", None),)), Request("GET", "session/list")]
    if profile == 1:
        watched += [Request("GET", "health/state", "any"), Request("GET", "catalog/node", AGENT_NODE)]
    sources = [[kv.read, kv.read, sessions.read], [queries.service, queries.catalog]][profile]
    watched += [query for _ in range(WATCHED_QUERIES) for query in choices.choice(sources)()]
    return Workload(requests, list(dict.fromkeys(watched)))
