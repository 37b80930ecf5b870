"""Publishers with confirms, consumers and temporary queues in the soak run: `soak.py ADDRESSES TOKEN`.

`crates/e2e/tests/faults/soak/libraries.rs` describes the commands on standard input.
"""

import itertools
import operator
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any

import pika
from pika.adapters.utils.connection_workflow import AMQPConnectorException
from pika.exceptions import AMQPError, ChannelClosedByBroker, NackError, UnroutableError
from qa.progress import Counters, require_progress
from qa.servers import wait_until

EXCHANGE = "soak.events"
QUEUES = ("soak.amqp/billing", "soak.amqp/shipping")
NOT_FOUND = 404
# The handshake with a paused broker times out with an exception that is no AMQPError.
CONNECTION_ERRORS = (AMQPError, AMQPConnectorException, OSError)
WAIT_SECONDS = 180
THINK_SECONDS = 0.1
TEMPORARY_QUEUE_INTERVAL_SECONDS = 2
EXPIRY_MS = 1000
LIFETIMES: list[dict[str, Any]] = [{"exclusive": True}, {"auto_delete": True}, {"arguments": {"x-expires": EXPIRY_MS}}]


@dataclass
class History:
    sent: set[int] = field(default_factory=set)
    confirmed: set[int] = field(default_factory=set)
    returned: set[int] = field(default_factory=set)
    received: dict[str, set[int]] = field(default_factory=lambda: {queue: set() for queue in QUEUES})

    def lost(self) -> set[int]:
        """Returns the confirmed messages that a queue has not delivered."""
        return {number for received in self.received.values() for number in self.confirmed - received}

    def check(self) -> None:
        if lost := self.lost():
            raise AssertionError(f"confirmed messages are lost: {sorted(lost)}")
        if self.returned:
            raise AssertionError(f"messages missed a confirmed binding: {sorted(self.returned)}")
        if any(received - self.sent for received in self.received.values()):
            raise AssertionError("a queue has delivered a message that no client has published")


class Load:
    """Each node has a publisher, a consumer of both queues, and a client that creates temporary queues."""

    def __init__(self, addresses: str, token: str) -> None:
        self.urls = [f"amqp://guest:{token}@{address}?heartbeat=10" for address in addresses.split(",")]
        self.history = History()
        self.confirms: Counter[str] = Counter()
        """The confirmed messages of the publisher at each URL."""
        self.numbers = itertools.count()
        self.temporary_queues: set[str] = set()
        """The queues that the server must delete by itself."""
        self.unconsumed_queues: set[str] = set()
        """The auto-delete queues that may never have had a consumer, and may therefore stay."""
        self.deleted_queues = 0
        self.is_running = threading.Event()
        self.is_running.set()
        self.is_stopped = False
        self.busy: list[threading.Lock] = []
        with self.channel(self.urls[0]) as channel:
            channel.exchange_declare(EXCHANGE, "topic", durable=True)
            for queue in QUEUES:
                channel.queue_declare(queue, durable=True, arguments={"x-queue-type": "quorum"})
                channel.queue_bind(queue, EXCHANGE, "order.#")
        for url in self.urls:
            threading.Thread(target=self.consume, args=(url,), daemon=True).start()
            for work in (partial(self.publish, url), self.use_temporary_queue):
                self.busy.append(threading.Lock())
                threading.Thread(target=self.repeat, args=(work, url, self.busy[-1]), daemon=True).start()

    @contextmanager
    def channel(self, url: str) -> Iterator[Any]:
        with pika.BlockingConnection(pika.URLParameters(url)) as connection:
            yield connection.channel()

    def repeat(self, work: Callable[[Any], None], url: str, busy: threading.Lock) -> None:
        """Gives each call of `work` a new connection."""
        while self.is_running.wait():
            with busy, suppress(*CONNECTION_ERRORS):
                if self.is_running.is_set():
                    with self.channel(url) as channel:
                        work(channel)
            time.sleep(THINK_SECONDS)

    def publish(self, url: str, channel: Any) -> None:
        channel.confirm_delivery()
        while self.is_running.is_set():
            number = next(self.numbers)
            self.history.sent.add(number)
            try:
                channel.basic_publish(EXCHANGE, "order.created", b"%d" % number, mandatory=True)
                self.history.confirmed.add(number)
                self.confirms[url] += 1
            except UnroutableError:
                self.history.returned.add(number)
            except NackError:
                # The queues may or may not have the message.
                pass
            channel.connection.sleep(THINK_SECONDS)

    def consume(self, url: str) -> None:
        while not self.is_stopped:
            with suppress(*CONNECTION_ERRORS), self.channel(url) as channel:
                channel.basic_qos(prefetch_count=10)
                for queue in QUEUES:
                    channel.basic_consume(queue, self.on_message, consumer_tag=queue)
                while not self.is_stopped and len(channel.consumer_tags) == len(QUEUES):
                    channel.connection.process_data_events(1)
            time.sleep(THINK_SECONDS)

    def on_message(self, channel: Any, method: Any, _properties: Any, body: bytes) -> None:
        self.history.received[method.consumer_tag].add(int(body))
        channel.basic_ack(method.delivery_tag)

    def use_temporary_queue(self, channel: Any) -> None:
        number = next(self.numbers)
        queue = f"soak.temporary@{number}"
        lifetime = LIFETIMES[number % len(LIFETIMES)]
        (self.unconsumed_queues if "auto_delete" in lifetime else self.temporary_queues).add(queue)
        channel.queue_declare(queue, **lifetime)
        channel.basic_consume(queue, lambda *_delivery: None, auto_ack=True)
        self.temporary_queues.add(queue)
        self.unconsumed_queues.discard(queue)
        channel.queue_bind(queue, EXCHANGE, "news.#")
        channel.basic_publish(EXCHANGE, "news.today", b"")
        channel.connection.sleep(TEMPORARY_QUEUE_INTERVAL_SECONDS)

    def progress(self) -> list[int]:
        return [len(self.history.confirmed), *map(len, self.history.received.values())]

    def counters(self, healthy: list[int]) -> Counters:
        """The consumers of a queue count as one client, because they compete for its messages."""
        publishers = {f"the publisher on broker {node}": self.confirms[self.urls[node]] for node in healthy}
        return publishers | {f"the consumers of {queue}": len(self.history.received[queue]) for queue in QUEUES}

    def await_progress(self) -> None:
        before = self.progress()
        wait_until(
            "the AMQP clients advance",
            lambda: all(map(operator.gt, self.progress(), before, strict=True)),
            WAIT_SECONDS,
        )

    def forget_deleted_queues(self) -> bool:
        """Returns true if no temporary queue is left."""
        with suppress(*CONNECTION_ERRORS), self.channel(self.urls[0]) as channel:
            for queue in list(self.unconsumed_queues):
                channel.queue_delete(queue)
                self.unconsumed_queues.remove(queue)
            for queue in list(self.temporary_queues):
                try:
                    with channel.connection.channel() as probe:
                        probe.queue_declare(queue, passive=True)
                except ChannelClosedByBroker as error:
                    if error.reply_code == NOT_FOUND:
                        self.temporary_queues.remove(queue)
                        self.deleted_queues += 1
        if self.temporary_queues:
            # A passive declaration counts as a use, and restarts the expiry.
            time.sleep(3 * EXPIRY_MS / 1000)
        return not self.temporary_queues

    def suspend_and_check(self) -> str:
        self.await_progress()
        self.is_running.clear()
        for busy in self.busy:
            with busy:
                pass
        with suppress(TimeoutError):
            wait_until("the consumers have every message", lambda: not self.history.lost(), WAIT_SECONDS)
        self.history.check()
        try:
            wait_until("the temporary queues are deleted", self.forget_deleted_queues, WAIT_SECONDS)
        except TimeoutError as error:
            raise AssertionError(f"temporary queues are left: {sorted(self.temporary_queues)}") from error
        unconfirmed = len(self.history.sent - self.history.confirmed)
        messages = f"{len(self.history.confirmed)} AMQP messages ({unconfirmed} more unconfirmed)"
        return f"{messages}, {self.deleted_queues} temporary queues"

    def stop(self) -> None:
        self.is_running.clear()
        self.is_stopped = True


def main() -> None:
    load = Load(*sys.argv[1:])
    print("started", flush=True)
    for command in sys.stdin:
        match command.split():
            case ["resume"]:
                load.is_running.set()
                print("resumed", flush=True)
            case ["progress", *healthy]:
                print(require_progress(partial(load.counters, [int(node) for node in healthy])), flush=True)
            case _:
                print(load.suspend_and_check(), flush=True)


if __name__ == "__main__":
    main()
