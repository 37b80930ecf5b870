"""Workloads that write the data of the fixtures. Each node is killed, so its WAL has a tail."""

from qa.compatibility.workloads import broker, consul, coordinator, gateway, kafka, kafka_batches, redis, replica

ALL = (
    coordinator.cluster,
    consul.cluster,
    replica.group,
    replica.sharded,
    redis.group,
    gateway.cache,
    gateway.protected_routes,
    broker.cluster,
    broker.cold_segments,
    kafka.cluster,
    kafka_batches.cluster,
)

UNRELEASED = (kafka_batches.cluster,)
"""The workloads whose formats no release has recorded yet."""
