"""Counters, a lock, a queue and a stream of Sentinel clients in the soak run: `soak.py ADDRESSES TOKEN`.

`crates/e2e/tests/faults/soak/libraries.rs` describes the commands on standard input.
"""

import operator
import sys
import threading
import time
from collections.abc import Callable
from functools import partial

import redis
from qa.progress import Counters, require_progress
from qa.servers import wait_until

from .cluster import accepts_writes, find_primary
from .soak_queues import QueueLoad, changed_nothing

CLIENTS = 3
WAIT_SECONDS = 180
THINK_SECONDS = 0.05
LOCK_SECONDS = 10


class Load:
    def __init__(self, addresses: str, token: str) -> None:
        self.sentinels = [(host, int(port)) for host, port in (it.split(":") for it in addresses.split(","))]
        self.token = token
        self.sums: list[int] = []
        self.increments = [0] * CLIENTS
        self.unknown: list[Exception] = []
        self.holds: list[tuple[float, float]] = []
        """The periods in which a client was certain to hold the lock."""
        self.is_running = threading.Event()
        self.is_running.set()
        self.queues = QueueLoad(self.sentinels, token)
        counting = [partial(self.count, index) for index in range(CLIENTS)]
        works = [*counting, *[self.hold] * CLIENTS, *self.queues.works()]
        self.busy = [threading.Lock() for _ in works]
        for work, busy in zip(works, self.busy, strict=True):
            threading.Thread(target=self.repeat, args=(work, busy), daemon=True).start()

    def repeat(self, work: Callable[[redis.Redis], None], busy: threading.Lock) -> None:
        client = find_primary(self.sentinels, self.token)
        while self.is_running.wait():
            with busy:
                if self.is_running.is_set():
                    work(client)
            time.sleep(THINK_SECONDS)

    def count(self, index: int, client: redis.Redis) -> None:
        try:
            self.sums.append(client.incr("redis:counter"))
            self.increments[index] += 1
        except redis.RedisError as error:
            if not changed_nothing(error):
                self.unknown.append(error)

    def hold(self, client: redis.Redis) -> None:
        lock, asked = client.lock("redis:lock", timeout=LOCK_SECONDS), time.monotonic()
        try:
            if lock.acquire(blocking=False):
                acquired = time.monotonic()
                time.sleep(4 * THINK_SECONDS)
                # A new primary's clock may be slightly ahead.
                self.holds.append((acquired, min(time.monotonic(), asked + LOCK_SECONDS - 1)))
                lock.release()
        except redis.exceptions.LockNotOwnedError:
            if time.monotonic() < asked + LOCK_SECONDS - 1:
                self.holds.append((0, float("inf")))
        except redis.RedisError:
            # The lock expires.
            return

    def progress(self) -> list[int]:
        return [len(self.sums), len(self.holds), *self.queues.progress()]

    def counters(self) -> Counters:
        """Clients that compete for a lock or for jobs count as one."""
        return {f"counter client {index}": count for index, count in enumerate(self.increments)} | {
            "the lock holders": len(self.holds),
            "the queue's producer": len(self.queues.queue.acknowledged),
            "the queue's workers": len(self.queues.queue.removed_at),
            "the stream's producer": len(self.queues.stream.added),
            "the stream's consumers": len(self.queues.stream.acknowledged_at),
            "the stream's reader": len(self.queues.stream.read),
        }

    def await_progress(self) -> None:
        before = self.progress()
        wait_until(
            "the clients advance", lambda: all(map(operator.gt, self.progress(), before, strict=True)), WAIT_SECONDS
        )

    def suspend_and_check(self) -> str:
        self.await_progress()
        self.is_running.clear()
        for busy in self.busy:
            with busy:
                pass
        client = find_primary(self.sentinels, self.token)
        wait_until("the group has a primary", lambda: accepts_writes(client), WAIT_SECONDS)
        total, acknowledged = int(client.get("redis:counter") or 0), len(self.sums)
        if len(set(self.sums)) < acknowledged or not max(self.sums) <= total <= acknowledged + len(self.unknown):
            raise AssertionError(f"the counter is {total} after {acknowledged} increments and {self.unknown}")
        periods = sorted(period for period in self.holds if period[0] < period[1])
        if any(later[0] < earlier[1] for earlier, later in zip(periods, periods[1:], strict=False)):
            raise AssertionError("two clients have held the lock, or one has lost it")
        queues = self.queues.check(client)
        return f"{acknowledged} Redis increments ({len(self.unknown)} more unknown), {len(periods)} locks, {queues}"


def main() -> None:
    load = Load(*sys.argv[1:])
    print("started", flush=True)
    for command in sys.stdin:
        match command.split():
            case ["resume"]:
                load.is_running.set()
                print("resumed", flush=True)
            case ["progress", *_]:
                print(require_progress(load.counters), flush=True)
            case _:
                print(load.suspend_and_check(), flush=True)


if __name__ == "__main__":
    main()
