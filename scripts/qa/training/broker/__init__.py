"""The training plan of the broker."""

from ..cluster import Configuration, NodeGroup
from ..plan import Load, Plan, Recovery
from . import amqp, durable_streams, kafka, nats, rest, sqs


def groups(configuration: Configuration) -> list[NodeGroup]:
    settings = {
        # Neither a loaded machine nor rebalancing must move a leader during a load.
        "cluster": {"election_ms": 3000, "settle_seconds": 3600},
        "kafka": {"initial_rebalance_delay_ms": 0},
        "nats": {"tls_handshake_first": configuration.secure},
    }
    return [NodeGroup("broker", ["kafka.listen", "amqp.listen", "nats.listen"], settings)]


PLAN = Plan(
    "broker",
    groups,
    prepare=rest.create_shared_destinations,
    loads=[*rest.LOADS, *kafka.LOADS, *amqp.LOADS, *nats.LOADS, *sqs.LOADS, *durable_streams.LOADS],
    recovery=Recovery(Load("fill", rest.fill, 2_000), rest.probe),
)
