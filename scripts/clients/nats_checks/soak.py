"""Live publishers, subscribers and short-lived responders in the soak run: `soak.py ADDRESSES TOKEN`.

`crates/e2e/tests/faults/soak/libraries.rs` describes the commands on standard input.
"""

import asyncio
import itertools
import sys
from collections import Counter, deque
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial

import nats
from nats.aio.client import Client
from nats.aio.msg import Msg
from nats.aio.subscription import Subscription
from qa.progress import Counters, require_progress

from .fixture import await_probe, echo, eventually

EVENTS = "soak.live.events"
THINK_SECONDS = 0.1
BURST = 5
RESPONDERS = 10
BURSTS_PER_RESPONDER = 5


@dataclass
class History:
    """A publisher is one connection, and numbers its messages. Messages may be lost."""

    sent: dict[int, int] = field(default_factory=dict)
    """The number of messages of each publisher."""
    latest: dict[tuple[int, int], int] = field(default_factory=dict)
    """The last message that each broker's subscriber has received from each publisher."""
    jobs: set[tuple[int, int]] = field(default_factory=set)
    """The messages that the queue group has received."""
    deliveries: int = 0
    violations: list[str] = field(default_factory=list)

    def receive(self, broker: int, publisher: int, number: int) -> None:
        self.deliveries += 1
        latest = self.latest.get((broker, publisher), -1)
        if number >= self.sent.get(publisher, 0):
            self.violations.append(f"publisher {publisher} has not sent message {number}")
        if number <= latest:
            self.violations.append(
                f"broker {broker} delivered message {number} of publisher {publisher} after {latest}"
            )
        self.latest[broker, publisher] = number

    def receive_job(self, publisher: int, number: int) -> None:
        if (publisher, number) in self.jobs:
            self.violations.append(f"the queue group received message {number} of publisher {publisher} twice")
        self.jobs.add((publisher, number))

    def check(self) -> None:
        if self.violations:
            raise AssertionError("; ".join(self.violations[:10]))


@dataclass
class Session:
    """A connection that has made its subscriptions."""

    publisher: int
    client: Client
    responders: deque[Subscription] = field(default_factory=deque)


async def ignore(_error: Exception) -> None:
    pass


class Load:
    """Each broker has one client, which publishes, subscribes, and keeps replacing its oldest responder."""

    def __init__(self, addresses: str, token: str) -> None:
        self.urls = [f"nats://{token}@{address}" for address in addresses.split(",")]
        self.history = History()
        self.numbers = itertools.count()
        self.sessions: dict[int, Session] = {}
        self.publisher_brokers: dict[int, int] = {}
        self.flows: Counter[tuple[int | None, int]] = Counter()
        """The deliveries, by the brokers of the publisher and of the subscriber."""
        self.retired: set[str] = set()
        """The subjects whose responder has unsubscribed or disconnected since the last check."""
        self.checked_subjects = 0
        self.replaces_responders = True
        self.tasks = [asyncio.create_task(self.keep_connected(broker)) for broker in range(len(self.urls))]

    async def keep_connected(self, broker: int) -> None:
        while True:
            with suppress(nats.errors.Error, OSError):
                # The client's own reconnects would move it to another broker.
                client = await nats.connect(self.urls[broker], allow_reconnect=False, error_cb=ignore)
                try:
                    await self.work(broker, Session(next(self.numbers), client))
                finally:
                    await client.close()
            await asyncio.sleep(THINK_SECONDS)

    async def work(self, broker: int, session: Session) -> None:
        async def on_event(message: Msg) -> None:
            publisher, number = map(int, message.data.split())
            self.history.receive(broker, publisher, number)
            self.flows[self.publisher_brokers.get(publisher), broker] += 1

        async def on_job(message: Msg) -> None:
            self.history.receive_job(*map(int, message.data.split()))

        try:
            await session.client.subscribe("soak.*.events", cb=on_event)
            await session.client.subscribe(EVENTS, "workers", on_job)
            for _ in range(RESPONDERS):
                await self.add_responder(session)
            self.sessions[broker] = session
            self.publisher_brokers[session.publisher] = broker
            for burst in itertools.count():
                for number in range(burst * BURST, (burst + 1) * BURST):
                    self.history.sent[session.publisher] = number + 1
                    await session.client.publish(EVENTS, b"%d %d" % (session.publisher, number))
                if self.replaces_responders and burst % BURSTS_PER_RESPONDER == 0:
                    oldest = session.responders.popleft()
                    self.retired.add(oldest.subject)
                    await oldest.unsubscribe()
                    await self.add_responder(session)
                await asyncio.sleep(THINK_SECONDS)
        finally:
            self.sessions.pop(broker, None)
            self.retired.update(responder.subject for responder in session.responders)

    async def add_responder(self, session: Session) -> None:
        number = next(self.numbers)
        group = "instances" if number % 2 else ""
        session.responders.append(await session.client.subscribe(f"soak.service.{number}", group, echo))

    def counters(self, healthy: list[int]) -> Counters:
        pairs = itertools.product(healthy, healthy)
        return {f"the messages from broker {source} to {sink}": self.flows[source, sink] for source, sink in pairs}

    async def await_progress(self) -> None:
        """Waits until the subscriber of each broker has received a new message from the publisher of each broker."""
        before = dict(self.history.sent)

        def has_advanced() -> bool:
            publishers = [session.publisher for session in self.sessions.values()]
            pairs = itertools.product(range(len(self.urls)), publishers)
            has_news = (self.history.latest.get(pair, -1) >= before.get(pair[1], 0) for pair in pairs)
            return len(publishers) == len(self.urls) and all(has_news)

        await eventually("live messages flow between all brokers", has_advanced)

    async def suspend_and_check(self) -> str:
        """Requires that each broker knows every responder, and none that has ended."""
        self.replaces_responders = False
        await self.await_progress()
        self.history.check()
        sessions = list(self.sessions.values())
        expected = {responder.subject: "answered" for session in sessions for responder in session.responders}
        expected |= dict.fromkeys(self.retired, "no responders")
        self.retired.clear()
        for session in sessions:
            await asyncio.gather(*(await_probe(session.client, *entry) for entry in expected.items()))
        self.checked_subjects += len(expected)
        return f"{self.history.deliveries} live deliveries, the interest in {self.checked_subjects} subjects"

    def resume(self) -> None:
        self.replaces_responders = True

    async def stop(self) -> None:
        for task in self.tasks:
            task.cancel()
        await asyncio.wait(self.tasks)


async def main() -> None:
    load = Load(*sys.argv[1:])
    await load.await_progress()
    print("started", flush=True)
    while command := await asyncio.to_thread(sys.stdin.readline):
        match command.split():
            case ["resume"]:
                load.resume()
                print("resumed", flush=True)
            case ["progress", *healthy]:
                counters = partial(load.counters, [int(node) for node in healthy])
                print(await asyncio.to_thread(require_progress, counters), flush=True)
            case _:
                print(await load.suspend_and_check(), flush=True)


if __name__ == "__main__":
    asyncio.run(main())
