"""Selects the sync at which the power fails. A test fails if its trigger never fires."""

import re

from .disk import Stop, Sync

CHECKPOINT_THREADS = ("apply",)
"""Other threads make the same syncs for compactions."""
CHECKPOINT_SYNCS = (r"/tables/\d+", "/tables", r"/v\d+", "", r"/\.tmp\w+", "/current", "")
"""The paths that a checkpoint syncs, relative to the keyspace."""


class InCheckpoint:
    """Fires when a checkpoint has completed this many of its syncs."""

    def __init__(self, syncs: int) -> None:
        self.syncs = syncs
        self.completed = 0

    def __call__(self, sync: Sync) -> Stop | None:
        expected = rf".*/keyspaces/1{CHECKPOINT_SYNCS[self.completed]}"
        if sync.thread not in CHECKPOINT_THREADS or not re.fullmatch(expected, sync.path):
            return None
        if self.completed == self.syncs:
            return Stop.BEFORE
        self.completed += 1
        return Stop.AFTER if self.completed == len(CHECKPOINT_SYNCS) else None


class InLongWrite:
    """Fires at a sync of the log that brings a partly durable long write to at least this many values."""

    def __init__(self, values: int, stop: Stop) -> None:
        self.values = values
        self.stop = stop
        self.tag = b""
        self.durable: set[bytes] = set()

    def __call__(self, sync: Sync) -> Stop | None:
        if sync.thread != "wal_writer":
            return None
        logged = b"".join(data for _, data in sync.inode.unsynced())
        markers = re.findall(rb"<long (\d+) (\w{24})", logged)
        if not markers:
            return None
        _, newest = markers[-1]
        if newest != self.tag:
            self.tag = newest
            self.durable = set()
        values = self.durable | {number for number, tag in markers if tag == newest}
        if self.durable and values != self.durable and len(values) >= self.values:
            return self.stop
        self.durable = values
        return None
