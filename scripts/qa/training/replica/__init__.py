"""The training plan of the replica service."""

from qa.servers import TIMEOUT_SECONDS

from ..cluster import Configuration, NodeGroup
from ..plan import Load, Plan, Recovery
from . import redis, rest


def groups(_configuration: Configuration) -> list[NodeGroup]:
    # A loaded machine can exceed the default timeouts.
    settings = {"replication": {"wait_timeout_ms": TIMEOUT_SECONDS * 1000}, "redis": {"script_timeout_ms": 1000}}
    return [NodeGroup("replica", ["redis.listen"], settings)]


PLAN = Plan(
    "replica",
    groups,
    prepare=rest.write_shared_keys,
    loads=[*rest.LOADS, *redis.LOADS],
    recovery=Recovery(Load("fill", rest.fill, 4_000), rest.probe),
)
