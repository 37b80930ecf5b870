"""A reliable queue and a stream with a consumer group in the soak run, and the checks of their histories."""

import itertools
import random
import time
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

JOBS, STREAM, GROUP = "redis:jobs", "redis:stream", "workers"
WORKERS = ("ann", "bob")
BLOCK_SECONDS = 1
CLAIM_IDLE_MS = 2000
ABANDONED_SHARE = 0.1
PAGE_ENTRIES = 5000

Work = Callable[[redis.Redis], None]
EntryId = tuple[int, int]


def changed_nothing(error: Exception) -> bool:
    """Returns whether the error tells a client that it may retry."""
    is_refusal = isinstance(error, redis.ReadOnlyError | redis.sentinel.MasterNotFoundError)
    return is_refusal or str(error).startswith(("TRYAGAIN", "OOM", "MASTERDOWN"))


def entry_id(text: bytes) -> EntryId:
    ms, sequence = text.split(b"-")
    return int(ms), int(sequence)


def require_none(violation: str, found: Iterable[object]) -> None:
    if examples := list(itertools.islice(found, 5)):
        raise AssertionError(f"{violation}: {examples}")


def repeated(items: Iterable[object]) -> list[object]:
    return [item for item, count in Counter(items).items() if count > 1]


@dataclass
class QueueHistory:
    """The events of a reliable queue. Times are those of one monotonic clock."""

    acknowledged: set[int] = field(default_factory=set)
    unknown: set[int] = field(default_factory=set)
    deliveries: list[tuple[int, str, float]] = field(default_factory=list)
    """The job, the worker, and the start of the command that has returned the job."""
    removed_at: dict[int, float] = field(default_factory=dict)
    """The time at which the removal of a finished job was acknowledged."""

    def check(self, remaining: Sequence[int]) -> None:
        """Checks the history against the jobs that are in the queue or in the list of a worker."""
        found = {job for job, _, _ in self.deliveries} | set(remaining)
        require_none("acknowledged jobs are lost", self.acknowledged - found)
        require_none("rejected jobs exist", found - self.acknowledged - self.unknown)
        require_none("jobs are in two places", repeated(remaining))
        owners = {(job, worker) for job, worker, _ in self.deliveries}
        require_none("jobs went to two workers", repeated(job for job, _ in owners))
        late = [job for job, _, started in self.deliveries if started > self.removed_at.get(job, started)]
        require_none("finished jobs came back", [*late, *self.removed_at.keys() & set(remaining)])


@dataclass
class StreamState:
    entries: dict[EntryId, int]
    """The job of each entry."""
    pending: set[EntryId]
    last_delivered: EntryId


@dataclass
class StreamHistory:
    """The events of a stream with one producer, one group and one reader."""

    added: list[tuple[EntryId, int]] = field(default_factory=list)
    unknown: set[int] = field(default_factory=set)
    delivered: list[tuple[EntryId, int]] = field(default_factory=list)
    """The entries that consumers have received as new."""
    claimed: list[tuple[EntryId, float]] = field(default_factory=list)
    """The entry, and the start of the command that has claimed it."""
    processed: set[EntryId] = field(default_factory=set)
    """The entries for which a consumer has sent `XACK`."""
    acknowledged_at: dict[EntryId, float] = field(default_factory=dict)
    read: list[tuple[EntryId, int]] = field(default_factory=list)
    """The results of `XREAD` on all nodes, in order."""

    def check(self, state: StreamState) -> None:
        entries = list(state.entries.items())
        require_none("acknowledged entries are lost", set(self.added) - set(entries))
        require_none("entries were shown and then lost", {*self.delivered, *self.read} - set(entries))
        require_none("entries are stored twice", repeated(state.entries.values()))
        sent = {job for _, job in self.added} | self.unknown
        require_none("rejected entries exist", set(state.entries.values()) - sent)
        require_none("ids did not rise", (pair for pair in itertools.pairwise(self.added) if pair[0][0] >= pair[1][0]))
        skipped = (entry for entry, read in zip(entries, self.read, strict=False) if entry != read)
        require_none("the reader has skipped entries", skipped)
        require_none("entries were delivered as new twice", repeated(self.delivered))
        undone = (entry for entry, _ in self.delivered if entry > state.last_delivered)
        require_none("deliveries were undone", undone)
        passed = {entry for entry in state.entries if entry <= state.last_delivered}
        require_none("pending entries are lost", passed - state.pending - self.processed)
        late = [entry for entry, started in self.claimed if started > self.acknowledged_at.get(entry, started)]
        require_none("acknowledged entries came back", [*late, *self.acknowledged_at.keys() & state.pending])


class QueueLoad:
    """The clients of both histories. Each call of a `Work` is one step, and sends no command twice."""

    def __init__(self, addresses: Sequence[tuple[str, int]], token: str | None) -> None:
        self.queue = QueueHistory()
        self.stream = StreamHistory()
        self.jobs = itertools.count()
        options: dict[str, Any] = {"password": token, "socket_timeout": 5, "retry": Retry(NoBackoff(), 0)}
        self.nodes = [redis.Redis(host, port, protocol=2, **options) for host, port in addresses]
        self.has_group = False

    def works(self) -> list[Work]:
        workers: list[Work] = [partial(work, name) for work in (self.run_job, self.consume) for name in WORKERS]
        return [self.push, self.add, self.read, *workers]

    def progress(self) -> list[int]:
        return [len(self.queue.removed_at), len(self.stream.acknowledged_at), len(self.stream.read)]

    def push(self, client: redis.Redis) -> None:
        job = next(self.jobs)
        try:
            client.lpush(JOBS, job)
            self.queue.acknowledged.add(job)
        except redis.RedisError as error:
            if not changed_nothing(error):
                self.queue.unknown.add(job)

    def run_job(self, worker: str, client: redis.Redis) -> None:
        active = f"{JOBS}:{worker}"
        started = time.monotonic()
        with suppress(redis.RedisError):
            job: Any = client.lindex(active, 0) or client.blmove(JOBS, active, BLOCK_SECONDS, "RIGHT", "LEFT")
            if job is not None:
                self.queue.deliveries.append((int(job), worker, started))
                client.lrem(active, 1, job)
                self.queue.removed_at.setdefault(int(job), time.monotonic())

    def add(self, client: redis.Redis) -> None:
        job = next(self.jobs)
        try:
            added: Any = client.xadd(STREAM, {"job": job})
            self.stream.added.append((entry_id(added), job))
        except redis.RedisError as error:
            if not changed_nothing(error):
                self.stream.unknown.add(job)

    def consume(self, consumer: str, client: redis.Redis) -> None:
        started = time.monotonic()
        with suppress(redis.RedisError):
            if not self.has_group:
                with suppress(redis.ResponseError):
                    client.xgroup_create(STREAM, GROUP, "0", mkstream=True)
                self.has_group = bool(client.xinfo_groups(STREAM))
            claimed: Any = client.xautoclaim(STREAM, GROUP, consumer, CLAIM_IDLE_MS, justid=True)
            self.stream.claimed += [(entry_id(text), started) for text in claimed]
            new = entries_of(client.xreadgroup(GROUP, consumer, {STREAM: ">"}, count=10, block=1000 * BLOCK_SECONDS))
            self.stream.delivered += new
            finished = [entry for entry, _ in new if random.random() > ABANDONED_SHARE] + list(map(entry_id, claimed))
            if finished:
                self.stream.processed.update(finished)
                client.xack(STREAM, GROUP, *(f"{ms}-{sequence}" for ms, sequence in finished))
                for entry in finished:
                    self.stream.acknowledged_at.setdefault(entry, time.monotonic())

    def read(self, _primary: redis.Redis) -> None:
        """Continues to read the stream on a random node."""
        ms, sequence = self.stream.read[-1][0] if self.stream.read else (0, 0)
        node = random.choice(self.nodes)
        with suppress(redis.RedisError):
            self.stream.read += entries_of(node.xread({STREAM: f"{ms}-{sequence}"}, block=1000 * BLOCK_SECONDS))

    def check(self, client: redis.Redis) -> str:
        """Checks both histories while no client works, and returns a summary."""
        # A command whose outcome is unknown can still take effect, so one transaction reads the state.
        with client.pipeline() as transaction:
            transaction.xinfo_groups(STREAM)
            transaction.xpending_range(STREAM, GROUP, "-", "+", 10**5)
            for key in (JOBS, *(f"{JOBS}:{worker}" for worker in WORKERS)):
                transaction.lrange(key, 0, -1)
            [group], pending, *lists = transaction.execute()
        self.queue.check([int(job) for jobs in lists for job in jobs])

        entries: dict[EntryId, int] = {}
        page: Any = client.xrange(STREAM, count=PAGE_ENTRIES)
        while page:
            entries |= {entry_id(text): int(fields[b"job"]) for text, fields in page}
            page = client.xrange(STREAM, b"(" + page[-1][0], count=PAGE_ENTRIES)
        pending_ids = {entry_id(entry["message_id"]) for entry in pending}
        self.stream.check(StreamState(entries, pending_ids, entry_id(group["last-delivered-id"])))
        claims = len(self.stream.claimed)
        return f"{len(self.queue.acknowledged)} queued jobs and {len(entries)} stream entries ({claims} claimed)"


def entries_of(reply: Any) -> list[tuple[EntryId, int]]:
    """Returns the ids and the jobs in the reply of a read of one stream."""
    return [(entry_id(text), int(fields[b"job"])) for _, entries in reply for text, fields in entries]
