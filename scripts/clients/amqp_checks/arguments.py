"""Scenarios that try the types, ranges and defaults of every argument. Each step has a unique name."""

from decimal import Decimal
from typing import Any

import pika

from .transcript import Failure, Transcript, await_message

TEN_YEARS_MS = 315_360_000_000
LARGEST = 2**63 - 1
INTEGERS = [-LARGEST - 1, -1, 0, 1, 2, 255, 256, 1_000_000, 2**32, TEN_YEARS_MS, TEN_YEARS_MS + 1, LARGEST]
OTHER_TYPES = ["1", True, False, None, Decimal(1), b"bytes", ["list"], {"table": 1}]
NAMES = ["", "name", "two words", "line\nfeed", "n" * 255, "n" * 256]
LOCATORS = ["client-local", "balanced", "random", "least-leaders", "min-masters"]
QUEUE_TYPES = ["classic", "quorum"]

# The values to try besides those of OTHER_TYPES. The last two are valid, and are used for redeclarations.
QUEUE_ARGUMENTS: dict[str, list[Any]] = {
    "x-expires": [*INTEGERS, 600_000, 700_000],
    "x-message-ttl": [*INTEGERS, 3, 4],
    "x-max-length": [*INTEGERS, 3, 4],
    "x-max-length-bytes": [*INTEGERS, 3, 4],
    "x-max-priority": [*INTEGERS, 3, 4],
    "x-delivery-limit": [*INTEGERS, 3, 20],
    "x-consumer-timeout": [*INTEGERS, 600_000, 700_000],
    "x-quorum-initial-group-size": [*INTEGERS, 3, 5],
    "x-quorum-target-group-size": [-1, 3, 5],
    "x-max-in-memory-length": [-1, 0, LARGEST],
    "x-max-in-memory-bytes": [-1, 0, LARGEST],
    "x-queue-version": [0, 3, 1, 2],
    "x-dead-letter-exchange": [*NAMES, "a", "b"],
    "x-dead-letter-routing-key": [*NAMES, "a", "b"],
    "x-dead-letter-strategy": ["at-most-once", "at-least-once"],
    "x-overflow": ["reject-publish-dlx", "drop-head", "reject-publish"],
    "x-single-active-consumer": [1, False, True],
    "x-queue-mode": ["default", "lazy"],
    "x-queue-leader-locator": LOCATORS,
    "x-queue-master-locator": LOCATORS,
    "x-max-age": ["1D", "2D"],
    "x-stream-max-segment-size-bytes": [1000, 2000],
    "x-stream-filter-size-bytes": [16, 32],
    "x-initial-cluster-size": [1, 3],
    "x-message-deduplication": [False, True],
    "x-ha-policy": ["all", "nodes"],
}


class ChangingName(str):
    """A queue name that the server changes. pika waits for a reply with the same name, unless the name is false."""

    __slots__ = ()

    def __bool__(self) -> bool:
        return False


def show(value: Any) -> str:
    return f"{len(value)} letters" if isinstance(value, str) and len(value) > 50 else repr(value)


def distinct(values: list[Any]) -> list[Any]:
    return list({repr(value): value for value in values}.values())


def attempt(run: Transcript, step: str, method: str, *arguments: Any, **options: Any) -> bool:
    """Records only whether a method succeeds, and returns that."""

    def action(channel: Any) -> str:
        getattr(channel, method)(*arguments, **options)
        return "accepted"

    return not isinstance(run.record(step, action, 0), Failure)


def declare_queue(run: Transcript, step: str, queue: str, arguments: dict[str, Any], **flags: bool) -> bool:
    return attempt(run, step, "queue_declare", queue, arguments=arguments, **{"durable": True} | flags)


def delete(run: Transcript, kind: str, name: str) -> None:
    run.clients[0].attempt(lambda channel: getattr(channel, f"{kind}_delete")(name))


def context(queue_type: str, name: str) -> dict[str, Any]:
    """Returns the other arguments that the argument `name` needs."""
    needs_exchange = name == "x-dead-letter-routing-key"
    return {"x-queue-type": queue_type} | ({"x-dead-letter-exchange": "dlx"} if needs_exchange else {})


def queue_ranges(run: Transcript) -> None:
    """Creates a queue with each value of each argument, and with each flag."""

    def create(step: str, arguments: dict[str, Any], **flags: bool) -> None:
        # A queue that expires during its deletion can outlast it, so no name is used twice.
        queue = f"q{len(run.steps)}"
        if declare_queue(run, step, queue, arguments, **flags):
            delete(run, "queue", queue)

    for queue_type in QUEUE_TYPES:
        for name, values in QUEUE_ARGUMENTS.items():
            for value in distinct(values + OTHER_TYPES):
                create(f"{queue_type} {name} = {show(value)}", context(queue_type, name) | {name: value})
        for flag, is_set in (("durable", False), ("exclusive", True), ("auto_delete", True)):
            create(f"{queue_type} flag {flag} = {is_set}", {"x-queue-type": queue_type}, **{flag: is_set})
    aliases = ["rabbit_classic_queue", "rabbit_quorum_queue", "undefined", "stream", "Quorum", ""]
    for value in aliases + OTHER_TYPES:
        create(f"any x-queue-type = {show(value)}", {"x-queue-type": value})


def queue_equivalence(run: Transcript) -> None:
    """Declares a queue again with an argument that is the same, changed, removed or added."""

    def redeclare(step: str, original: dict[str, Any], repetitions: dict[str, dict[str, Any]]) -> None:
        if declare_queue(run, f"{step} original", "q", original):
            for change, arguments in repetitions.items():
                declare_queue(run, f"{step} {change}", "q", arguments)
            delete(run, "queue", "q")

    for queue_type in QUEUE_TYPES:
        for name, (*_, first, second) in QUEUE_ARGUMENTS.items():
            plain = context(queue_type, name)
            original, changed = plain | {name: first}, plain | {name: second}
            redeclare(f"{queue_type} {name}", original, {"same": original, "changed": changed, "removed": plain})
            redeclare(f"{queue_type} {name} absent", plain, {"added": changed})
    types = {name: {"x-queue-type": name} for name in QUEUE_TYPES} | {"untyped": {}}
    for name, original in types.items():
        redeclare(f"{name} x-queue-type", original, {f"then {other}": types[other] for other in types})


def exchange_ranges(run: Transcript) -> None:
    """Creates and repeats exchanges and bindings."""

    def declare(step: str, arguments: dict[str, Any], kind: str = "direct") -> bool:
        return attempt(run, step, "exchange_declare", "e", kind, arguments=arguments)

    for name in ("alternate-exchange", "x-other"):
        for value in [*NAMES, "e", 1, *OTHER_TYPES]:
            step = f"exchange {name} = {show(value)}"
            if declare(step, {name: value}):
                declare(f"{step} same", {name: value})
                declare(f"{step} changed", {name: "changed"})
                declare(f"{step} removed", {})
                delete(run, "exchange", "e")
    for kind in ("Direct", "", "x-local-random", "x-modulus-hash", "x-consistent-hash"):
        if declare(f"exchange type = {kind!r}", {}, kind):
            delete(run, "exchange", "e")

    run.call("queue_declare", "bound", durable=True, client=0)
    for exchange in ("amq.headers", "amq.direct", "amq.topic", "amq.fanout"):
        for name in ("x-match", "header"):
            for value in ["all", "any", "all-with-x", "any-with-x", "ALL", LARGEST, *OTHER_TYPES]:
                step = f"binding {exchange} {name} = {show(value)}"
                attempt(run, step, "queue_bind", "bound", exchange, "key", {name: value})
        for key in ("k" * 255, "#." * 127, "line\nfeed"):
            attempt(run, f"binding {exchange} key = {show(key)}", "queue_bind", "bound", exchange, key)


def consumer_ranges(run: Transcript) -> None:
    """Starts a consumer with each value of each argument."""

    def consume(step: str, queue: str, **options: Any) -> None:
        def action(channel: Any) -> str:
            channel.basic_cancel(channel.basic_consume(queue, print, **options))
            return "accepted"

        run.record(step, action, 0)

    arguments = {
        "x-priority": INTEGERS,
        "x-stream-offset": ["first", 0],
        "x-stream-filter": ["value"],
        "x-stream-match-unfiltered": [],
        "x-cancel-on-ha-failover": [],
        "x-consumer-timeout": [600_000],
        "x-credit": [{"credit": 1, "drain": False}],
    }
    for queue_type in QUEUE_TYPES:
        run.call("queue_declare", queue_type, durable=True, arguments={"x-queue-type": queue_type}, client=0)
        for name, values in arguments.items():
            for value in values + OTHER_TYPES:
                consume(f"consumer {queue_type} {name} = {show(value)}", queue_type, arguments={name: value})
        single = {"x-queue-type": queue_type, "x-single-active-consumer": True}
        run.call("queue_declare", f"single-{queue_type}", durable=True, arguments=single, client=0)
        consume(
            f"consumer {queue_type} exclusive beside x-single-active-consumer", f"single-{queue_type}", exclusive=True
        )


def line_breaks(run: Transcript) -> None:
    """Uses names with line breaks, which declarations remove, and publishes and gets do not."""
    for queue, exchange in (("q\n1\r", "e\r\n1"), ("q1", "e1")):
        run.call("queue_declare", ChangingName(queue), durable=True)
        run.call("queue_declare", ChangingName(queue), passive=True)
        run.call("exchange_declare", exchange, "fanout")
        run.call("exchange_declare", exchange, passive=True)
        run.call("queue_bind", queue, exchange, "")
        run.call("exchange_bind", exchange, "amq.direct", "")
        run.call("basic_publish", exchange, "", b"", mandatory=True)
        run.call("basic_publish", "", queue, b"", mandatory=True)
        run.record(f"get {queue!r}", lambda channel, queue=queue: channel.basic_get(queue, auto_ack=True)[2])
        run.call("queue_purge", queue)
        run.call("exchange_unbind", exchange, "amq.direct", "")
        run.call("queue_unbind", queue, exchange, "")
        run.call("basic_publish", "e1", "", b"", mandatory=True)
        run.call("exchange_delete", exchange)
        run.call("queue_delete", queue)
        run.call("exchange_declare", "e1", passive=True)
        run.call("queue_declare", "q1", passive=True)
    blank = ChangingName("\n")
    run.record("only a line feed", lambda channel: channel.queue_declare(blank, exclusive=True).method.queue[:8])
    run.call("queue_declare", "\namq.reserved")
    run.call("exchange_declare", "\n")


def priorities(run: Transcript) -> None:
    """Mixes publishes that have priorities with gets, on each kind of queue."""
    generator = run.random
    kinds = {"classic": {}, "quorum": {"x-queue-type": "quorum"}, "ranked": {"x-max-priority": 6}}
    for queue, arguments in kinds.items():
        run.call("queue_declare", queue, durable=True, arguments=arguments, client=0)
        for number, is_publish in enumerate(generator.choices([True, False], weights=[3, 2], k=80) + [False] * 40):
            if is_publish:
                properties = pika.BasicProperties(priority=generator.choice([None, 0, 4, 5, 9, 255]))
                run.call("basic_publish", "", queue, b"%d" % number, properties, client=0)
            else:
                run.record(f"get {queue}", lambda channel, queue=queue: channel.basic_get(queue, auto_ack=True)[2], 0)


def delivery_limits(run: Transcript) -> None:
    """Returns a message in each way until it is a dead letter, or has outlasted the default limit."""
    returns = {
        "nack": lambda channel, tag: channel.basic_nack(tag),
        "reject": lambda channel, tag: channel.basic_reject(tag),
        "recover": lambda channel, _: channel.basic_recover(requeue=True),
        "close": lambda channel, _: channel.close(),
    }
    quorum = {"x-queue-type": "quorum"}
    cases = [(quorum, way, 21) for way in returns]
    cases += [(quorum | {"x-delivery-limit": limit}, "nack", count) for limit, count in ((0, 1), (2, 3), ("2", 21))]
    cases += [(arguments, "nack", None) for arguments in ({}, quorum | {"x-delivery-limit": -1})]
    cases += [(quorum | {"x-delivery-limit": LARGEST}, "nack", None)]

    def circle(way: str, count: int) -> list[Any]:
        counts = []
        for _ in range(count):
            channel = run.clients[0].channel()
            method, properties, _ = await_message(channel, "q")
            counts.append((properties.headers or {}).get("x-delivery-count"))
            returns[way](channel, method.delivery_tag)
        return counts

    def take(channel: Any, queue: str) -> Any:
        method, properties, _ = await_message(channel, queue)
        channel.basic_ack(method.delivery_tag)
        return (properties.headers or {}).get("x-first-death-reason")

    run.call("queue_declare", "dead", durable=True, client=0)
    for arguments, way, count in cases:
        target = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
        run.call("queue_declare", "q", durable=True, arguments=arguments | target, client=0)
        run.call("basic_publish", "", "q", b"", client=0)
        run.record(f"return by {way}", lambda _, way=way, count=count: circle(way, count or 25), 0)
        run.record("take", lambda channel, count=count: take(channel, "dead" if count else "q"), 0)
        delete(run, "queue", "q")
