"""Repairs and restores. Each drill runs at one size, and compares its figures with fixed limits."""

from qa.growth.recovery import members, partial, queues
from qa.growth.run import Dimension

DRILLS = [
    Dimension("recovery-queues", "queues on 5 brokers", 10_000, queues.list_repair_and_restore),
    Dimension("recovery-partial", "MiB in the archive", 5 * 1024, partial.restore_one_queue),
    Dimension("recovery-members", "MiB on a replica node", 1024, members.grow_to_three),
]
