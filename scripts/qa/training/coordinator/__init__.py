"""The training plan of the coordinator."""

from ..cluster import Configuration, NodeGroup
from ..plan import Load, Plan, Recovery
from . import consul, etcd_grpc, etcd_json, rest


def groups(_configuration: Configuration) -> list[NodeGroup]:
    settings = {
        # A loaded machine must not cause an election.
        "cluster": {"election_ms": 3000},
        # The default is too large for the training to reach the compaction of the history.
        "history_revisions": 10_000,
        "consul": {"dns_services": ["*"]},
    }
    return [NodeGroup("coordinator", ["consul.listen", "consul.dns_listen"], settings)]


PLAN = Plan(
    "coordinator",
    groups,
    prepare=consul.register_services,
    loads=[*rest.LOADS, *etcd_json.LOADS, *etcd_grpc.LOADS, *consul.LOADS],
    recovery=Recovery(Load("fill", rest.fill, 2_000), rest.probe),
)
