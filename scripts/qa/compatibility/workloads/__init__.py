"""Workloads that write the data of the fixtures. Each node is killed, so its WAL has a tail."""

from qa.compatibility.workloads import (
    amqp,
    broker,
    broker_archives,
    broker_limits,
    broker_outbox,
    captures,
    consul,
    coordinator,
    gateway,
    init,
    kafka,
    kafka_batches,
    partial_snapshots,
    queued_calls,
    redis,
    redis_elements,
    replica,
    replica_members,
    sites,
)
from qa.compatibility.workloads.common import Workload

ALL = (
    coordinator.cluster,
    consul.cluster,
    replica.group,
    replica.sharded,
    redis.group,
    redis_elements.group,
    partial_snapshots.raft_download,
    partial_snapshots.replica_resync,
    gateway.cache,
    gateway.protected_routes,
    broker.cluster,
    broker.cold_segments,
    broker_limits.standalone,
    kafka.cluster,
    kafka_batches.cluster,
    amqp.cluster,
    captures.cluster,
    broker_outbox.cluster,
    broker_archives.cursor_patches,
    broker_archives.omitted_group,
    broker_archives.truncated_group,
    replica_members.large_value,
    replica_members.added_member,
    sites.stored,
    queued_calls.pending,
    init.cluster_files,
)

UNRELEASED: dict[str, tuple[Workload, ...]] = {"broker": (), "replica": ()}
"""The workloads whose formats no release has recorded yet, by the service that keeps their fixtures."""
