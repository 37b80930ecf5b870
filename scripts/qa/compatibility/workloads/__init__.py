"""Workloads that write the data of the fixtures. Each node is killed, so its WAL has a tail."""

from qa.compatibility.workloads import (
    amqp,
    broker,
    captures,
    consul,
    coordinator,
    gateway,
    kafka,
    kafka_batches,
    redis,
    redis_elements,
    replica,
)

ALL = (
    coordinator.cluster,
    consul.cluster,
    replica.group,
    replica.sharded,
    redis.group,
    redis_elements.group,
    gateway.cache,
    gateway.protected_routes,
    broker.cluster,
    broker.cold_segments,
    kafka.cluster,
    kafka_batches.cluster,
    amqp.cluster,
    captures.cluster,
)

UNRELEASED = {"broker": (kafka_batches.cluster, amqp.cluster, captures.cluster), "replica": (redis_elements.group,)}
"""The workloads whose formats no release has recorded yet, by the service that keeps their fixtures."""
