"""Seeded scenarios whose results are the same on every correct server. Each one fills a `Transcript`."""

import random
import struct
from typing import Any

import pika
from pika.exceptions import UnroutableError

from .transcript import EncodedProperties, Transcript, await_message

EXCHANGE_TYPES = ["direct", "fanout", "topic", "headers"]
HEADER_VALUES = ["a", "b", 1, 2, True, None]


def words(generator: random.Random, alphabet: list[str]) -> str:
    return ".".join(generator.choices(alphabet, k=generator.choice([0, 1, 1, 2, 2, 3])))


def some_headers(generator: random.Random) -> dict[str, Any]:
    names = generator.sample(["h", "i", "x-j"], generator.randrange(3))
    return {name: generator.choice(HEADER_VALUES) for name in names}


def drain(channel: Any, queue: str) -> list[tuple[Any, ...]]:
    messages = []
    while True:
        method, properties, body = channel.basic_get(queue, auto_ack=True)
        if method is None:
            return messages
        messages.append((body, method.exchange, method.routing_key, method.message_count, properties.headers))


def routing(run: Transcript) -> None:
    """Publishes through a changing graph of exchanges, which has cycles and alternate exchanges."""
    generator = run.random
    types = {f"e{index}": kind for index, kind in enumerate([*EXCHANGE_TYPES, *generator.choices(EXCHANGE_TYPES, k=2)])}
    exchanges = list(types)
    queues = [f"q{index}" for index in range(4)]
    bindings: list[tuple[str, tuple[Any, ...]]] = []

    def declare(exchange: str) -> None:
        arguments = (
            {"alternate-exchange": generator.choice([*exchanges, "missing"])} if generator.random() < 0.4 else {}
        )
        internal = generator.random() < 0.1
        run.call("exchange_declare", exchange, types[exchange], internal=internal, arguments=arguments)

    def bind() -> None:
        source = generator.choice(exchanges)
        arguments = {}
        if types[source] == "headers":
            mode = generator.choice([None, "all", "any", "all-with-x", "any-with-x"])
            arguments = some_headers(generator) | ({"x-match": mode} if mode else {})
        key = words(generator, ["a", "b", "*", "#", ""] if types[source] == "topic" else ["a", "a", "b"])
        kind = generator.choice(["queue", "queue", "exchange"])
        binding = (generator.choice(queues if kind == "queue" else exchanges), source, key, arguments)
        bindings.append((kind, binding))
        run.call(f"{kind}_bind", *binding)

    def unbind() -> None:
        kind, binding = generator.choice(bindings)
        run.call(f"{kind}_unbind", *binding)

    def replace_exchange() -> None:
        exchange = generator.choice(exchanges)
        run.call("exchange_delete", exchange)
        declare(exchange)

    def replace_queue() -> None:
        queue = generator.choice(queues)
        run.call("queue_delete", queue)
        run.call("queue_declare", queue, durable=True)

    def publish() -> None:
        exchange = generator.choice([*exchanges, *exchanges, ""])

        def key() -> str:
            return words(generator, ["a", "a", "b", ""]) if exchange else generator.choice([*queues, "missing"])

        headers = some_headers(generator)
        for name in ("CC", "BCC"):
            if generator.random() < 0.1:
                headers[name] = [key()]
        properties = pika.BasicProperties(headers=headers)
        run.call("basic_publish", exchange, key(), b"%d" % len(run.steps), properties, mandatory=True)

    def drain_all() -> None:
        for queue in queues:
            run.record(f"drain {queue}", lambda channel, queue=queue: drain(channel, queue))

    for exchange in exchanges:
        declare(exchange)
    for queue in queues:
        run.call("queue_declare", queue, durable=True)
    for _ in range(12):
        bind()
    actions = [publish, bind, unbind, drain_all, replace_exchange, replace_queue]
    for action in generator.choices(actions, weights=[60, 15, 8, 6, 2, 1], k=150):
        action()
    drain_all()


QUEUE_ARGUMENTS = [
    {"x-message-ttl": 600_000},
    {"x-message-ttl": 700_000},
    {"x-expires": 600_000},
    {"x-max-length": 2, "x-overflow": "reject-publish"},
    {"x-max-length": 100},
    {"x-max-length-bytes": 100_000},
    {"x-max-priority": 5},
    {"x-dead-letter-exchange": "dlx"},
    {"x-dead-letter-exchange": "dlx", "x-dead-letter-routing-key": "dead"},
    {"x-single-active-consumer": True},
    {"x-queue-type": "classic"},
    {"application": "ignored"},
]


def declarations(run: Transcript) -> None:
    """Declares, binds and deletes a few names with conflicting settings, from several connections."""
    generator = run.random

    def rarely() -> bool:
        return generator.random() < 0.2

    def queue() -> str:
        return generator.choice(["q0", "q1", "q2"])

    def exchange() -> str:
        return generator.choice(["e0", "e1", "e0", "e1", "amq.direct", ""])

    def declare_queue() -> None:
        arguments = generator.choice(QUEUE_ARGUMENTS) if generator.random() < 0.4 else {}
        flags = {"passive": rarely(), "durable": not rarely(), "exclusive": rarely(), "auto_delete": rarely()}
        run.call("queue_declare", queue(), arguments=arguments, **flags)

    def declare_exchange() -> None:
        arguments = generator.choice([{"alternate-exchange": "other"}, {"application": 1}]) if rarely() else {}
        flags = {"passive": rarely(), "durable": not rarely(), "internal": rarely(), "auto_delete": rarely()}
        kind = generator.choice(["direct", "direct", "fanout"])
        run.call("exchange_declare", exchange(), kind, arguments=arguments, **flags)

    actions = [
        declare_queue,
        declare_exchange,
        lambda: run.call("queue_bind", queue(), exchange(), "k"),
        lambda: run.call("queue_unbind", queue(), exchange(), "k"),
        lambda: run.call("exchange_bind", exchange(), exchange(), "k"),
        lambda: run.call("exchange_unbind", exchange(), exchange(), "k"),
        lambda: run.call("basic_publish", "", queue(), b"body", mandatory=True),
        lambda: run.call("basic_publish", exchange(), "k", b"body", mandatory=True),
        lambda: run.call("queue_purge", queue()),
        lambda: run.call("queue_delete", queue(), if_unused=rarely(), if_empty=rarely()),
        lambda: run.call("exchange_delete", exchange(), if_unused=rarely()),
    ]
    for action in generator.choices(actions, weights=[10, 6, 4, 3, 2, 2, 3, 2, 1, 3, 2], k=150):
        action()


def death_summary(method: Any, properties: Any, body: bytes) -> tuple[Any, ...]:
    """Returns the total count first, so that summaries sort in the order of the deaths."""
    deaths = [entry | {"time": type(entry["time"])} for entry in properties.headers["x-death"]]
    headers = properties.headers | {"x-death": deaths}
    total = sum(entry["count"] for entry in deaths)
    return total, body, method.exchange, method.routing_key, properties.expiration, properties.priority, headers


def dead_letters(run: Transcript) -> None:
    """Follows messages around queues that reject, expire or drop them. The queue `audit` gets every dead letter."""
    generator = run.random
    reasons = {"rejected": {}, "expired": {"x-message-ttl": 1}, "maxlen": {"x-max-length": 0}}
    queues = {f"q{index}": generator.choice(list(reasons)) for index in range(4)}
    following = {queue: generator.choice(list(queues)) for queue in queues}
    run.call("queue_declare", "audit", durable=True)
    for queue, reason in queues.items():
        arguments = reasons[reason] | {"x-dead-letter-exchange": f"from-{queue}"}
        if generator.random() < 0.5:
            arguments["x-dead-letter-routing-key"] = f"key-{queue}"
        run.call("queue_declare", queue, durable=True, arguments=arguments)
    for queue in queues:
        run.call("exchange_declare", f"from-{queue}", "fanout")
        run.call("queue_bind", "audit", f"from-{queue}", "")
        run.call("queue_bind", following[queue], f"from-{queue}", "")

    def follow(channel: Any, queue: str) -> list[tuple[Any, ...]]:
        deaths = 0
        since_rejection = []
        # The server drops a message that returns to a queue without a rejection in between.
        while queue not in since_rejection:
            since_rejection.append(queue)
            if queues[queue] == "rejected":
                tag = await_message(channel, queue)[0].delivery_tag
                if deaths >= 6:
                    channel.basic_ack(tag)
                    break
                channel.basic_reject(tag, requeue=False)
                since_rejection.clear()
            deaths += 1
            queue = following[queue]
        audited = [await_message(channel, "audit") for _ in range(deaths)]
        channel.basic_ack(0, multiple=True)
        return sorted((death_summary(*message) for message in audited), key=lambda summary: summary[0])

    for number, queue in enumerate(queues):
        headers = some_headers(generator) | generator.choice([{}, {"CC": ["missing"]}])
        properties = pika.BasicProperties(headers=headers, expiration=generator.choice([None, "600000"]), priority=3)
        run.call("basic_publish", "", queue, b"%d" % number, properties)
        run.record(
            f"follow from {queue} through {queues} {following}", lambda channel, queue=queue: follow(channel, queue)
        )
    run.call("queue_declare", "audit", passive=True)


def copy_keys(run: Transcript) -> None:
    """Returns and dead-letters messages with the headers `CC` and `BCC`."""
    properties = pika.BasicProperties(headers={"CC": ["cc"], "BCC": ["bcc"]})

    def returned_headers(channel: Any) -> Any:
        try:
            channel.basic_publish("amq.direct", "unbound", b"", properties, mandatory=True)
        except UnroutableError as error:
            return error.messages[0].properties.headers
        return "not returned"

    def dead_letter(channel: Any, queue: str) -> tuple[Any, ...]:
        message = await_message(channel, queue)
        channel.basic_ack(message[0].delivery_tag)
        return death_summary(*message)

    def reject(channel: Any, queue: str) -> None:
        channel.basic_reject(await_message(channel, queue)[0].delivery_tag, requeue=False)

    run.record("return", returned_headers)
    run.call("exchange_declare", "dlx", "direct")
    keys = ["kept", "cc", "bcc", "new"]
    for key in keys:
        run.call("queue_declare", f"dead-{key}", durable=True)
        run.call("queue_bind", f"dead-{key}", "dlx", key)
    for queue, arguments, reached in [
        ("kept", {}, keys[:3]),
        ("replaced", {"x-dead-letter-routing-key": "new"}, ["new"]),
    ]:
        run.call("queue_declare", queue, durable=True, arguments=arguments | {"x-dead-letter-exchange": "dlx"})
        run.call("basic_publish", "", queue, b"", properties)
        run.record(f"reject in {queue}", lambda channel, queue=queue: reject(channel, queue))
        for key in reached:
            run.record(f"receive {key}", lambda channel, key=key: dead_letter(channel, f"dead-{key}"), 0)
    for key in keys:
        run.call("queue_declare", f"dead-{key}", passive=True, client=0)


def settlements(run: Transcript) -> None:
    """Gets, acknowledges, requeues and purges the messages of a queue that may have priorities and a length limit."""
    generator = run.random
    arguments = generator.choice([{}, {"x-max-priority": 3}, {"x-max-length": 6}, {"x-max-length-bytes": 20}])
    tags: list[int] = []

    def publish() -> None:
        properties = pika.BasicProperties(priority=generator.choice([None, 1, 2, 9]))
        run.call("basic_publish", "", "q", b"%d" % len(run.steps), properties, client=0)

    def get(channel: Any) -> Any:
        method, _, body = channel.basic_get("q")
        if method:
            tags.append(method.delivery_tag)
        return method and (body, method.delivery_tag, method.redelivered, method.message_count)

    def settle() -> None:
        if not tags:
            return
        tag = generator.choice(tags)
        multiple = generator.random() < 0.3
        tags[:] = [other for other in tags if other > tag or (other < tag and not multiple)]
        method, options = generator.choice([("ack", {}), ("nack", {}), ("nack", {}), ("nack", {"requeue": False})])
        run.call(f"basic_{method}", tag, multiple, client=0, **options)

    def recover() -> None:
        tags.clear()
        run.call("basic_recover", requeue=True, client=0)

    run.call("queue_declare", "q", durable=True, arguments=arguments, client=0)
    # A passive declaration is left out, because in RabbitMQ it can overtake a requeue.
    actions = [
        publish,
        lambda: run.record("get", get, 0),
        settle,
        recover,
        lambda: run.call("queue_purge", "q", client=0),
    ]
    for action in generator.choices(actions, weights=[30, 30, 20, 2, 1], k=200):
        action()


def short_string(data: bytes) -> bytes:
    return bytes([len(data)]) + data


def long_string(data: bytes) -> bytes:
    return struct.pack(">I", len(data)) + data


def encoded_value(generator: random.Random, depth: int) -> bytes:
    tag = generator.choice("tbBsuIilfdDTVSSSx" + "AF" * min(depth, 2))
    text = generator.choice([b"", b"text", "größe".encode(), b"line\nline", b"\xff\x00"])
    encoders = {
        "t": lambda: bytes([generator.randrange(2)]),
        "f": lambda: struct.pack(">f", generator.random()),
        "d": lambda: struct.pack(">d", generator.random()),
        "D": lambda: struct.pack(">Bi", 2, generator.randrange(10_000)),
        "T": lambda: struct.pack(">Q", generator.randrange(2**31)),
        "S": lambda: long_string(text),
        "x": lambda: long_string(text),
        "A": lambda: long_string(b"".join(encoded_value(generator, depth - 1) for _ in range(generator.randrange(3)))),
        "F": lambda: encoded_table(generator, depth - 1),
    }
    sizes = {"V": 0, "b": 1, "B": 1, "s": 2, "u": 2, "I": 4, "i": 4, "l": 8}
    return tag.encode() + (generator.randbytes(sizes[tag]) if tag in sizes else encoders[tag]())


def encoded_table(generator: random.Random, depth: int) -> bytes:
    names = generator.sample(["b", "a", "Mixed Case", "reply-to", "amqp.exchange", "é"], generator.randrange(4))
    # RabbitMQ sorts the headers, whereas the broker keeps the publisher's order.
    names.sort()
    return long_string(b"".join(short_string(name.encode()) + encoded_value(generator, depth) for name in names))


def encoded_properties(generator: random.Random) -> bytes:
    def text() -> bytes:
        return short_string(generator.choice([b"", b"text/plain", b"application/octet-stream", b"a\tb", b"x" * 255]))

    # In their wire order: content type and encoding, headers, delivery mode, priority, correlation id, reply-to,
    # expiration, message id, timestamp, type, user id, app id and cluster id.
    fields = [text(), text(), encoded_table(generator, 3), bytes([generator.randint(1, 2)]), generator.randbytes(1)]
    fields += [short_string(generator.randbytes(16)), text(), short_string(b"600000"), text()]
    fields += [struct.pack(">Q", generator.randrange(2**31)), text(), short_string(b"guest"), text(), text()]
    chosen = [index for index in range(len(fields)) if generator.random() < 0.6]
    return struct.pack(">H", sum(1 << 15 - index for index in chosen)) + b"".join(fields[index] for index in chosen)


def message_properties(run: Transcript) -> None:
    """Sends every property and type of header, and compares the delivered bytes, also after a requeue."""
    generator = run.random

    def receive_twice(channel: Any) -> list[tuple[Any, ...]]:
        deliveries = []
        for settle in (channel.basic_nack, channel.basic_ack):
            method, properties, body = await_message(channel, "q")
            deliveries.append((method.redelivered, properties.encoded, len(body), hash(body)))
            settle(method.delivery_tag)
        return deliveries

    run.call("queue_declare", "q", durable=True)
    for _ in range(30):
        sent = EncodedProperties()
        sent.encoded = encoded_properties(generator)
        body = generator.randbytes(generator.choice([0, 1, 100, 131_064, 131_065, 300_000]))
        run.record(
            f"publish {sent.encoded!r}", lambda channel, message=(body, sent): channel.basic_publish("", "q", *message)
        )
        run.record("receive", receive_twice)


INVALID_QUEUE_ARGUMENTS = [
    {"x-message-ttl": -1},
    {"x-message-ttl": "1000"},
    {"x-expires": 0},
    {"x-max-length": -1},
    {"x-max-length-bytes": "many"},
    {"x-max-priority": 256},
    {"x-overflow": "unknown"},
    {"x-queue-type": "unknown"},
    {"x-dead-letter-exchange": 1},
    {"x-dead-letter-routing-key": "without-exchange"},
    {"x-single-active-consumer": "yes"},
]


def errors(run: Transcript) -> None:
    """Provokes each error that the other scenarios do not reach."""

    def ignore(*_delivery: Any) -> None:
        pass

    def asynchronous(method: str, *arguments: Any) -> None:
        """A synchronous method follows, which fails if the server has closed the channel."""

        def action(channel: Any) -> Any:
            getattr(channel, method)(*arguments)
            return channel.basic_qos()

        run.record(f"{method} {arguments}", action)

    run.call("queue_declare", "q", durable=True)
    run.call("exchange_declare", "headers", "headers")
    for arguments in INVALID_QUEUE_ARGUMENTS:
        run.call("queue_declare", "invalid", durable=True, arguments=arguments)
    run.call("queue_declare", "amq.mine")
    run.call("exchange_declare", "amq.mine", "direct")
    run.call("exchange_declare", "invalid", "unknown")
    run.call("exchange_declare", "invalid", "direct", arguments={"alternate-exchange": 1})
    run.call("queue_bind", "q", "headers", "", {"x-match": "most"})
    run.call("basic_get", "missing")
    run.call("basic_publish", "missing", "q", b"")
    for properties in ({"expiration": "soon"}, {"expiration": "-1"}, {"headers": {"CC": "q"}}):
        run.call("basic_publish", "", "q", b"", pika.BasicProperties(**properties))
    for method in ("basic_ack", "basic_nack", "basic_reject"):
        asynchronous(method, 99)
    run.call("basic_qos", prefetch_size=1)
    run.call("basic_recover", requeue=False)
    run.call("flow", False)

    def consume(queue: str, client: int, **options: Any) -> None:
        run.record(
            f"consume {queue} {options}", lambda channel: bool(channel.basic_consume(queue, ignore, **options)), client
        )

    consume("missing", 0)
    consume("q", 0, arguments={"x-priority": "high"})
    consume("q", 0)
    consume("q", 1, exclusive=True)
    run.call("queue_declare", "q", passive=True, client=2)
    run.call("queue_delete", "q", if_unused=True, client=2)
    run.call("queue_declare", "alone", durable=True, client=1)
    consume("alone", 1, exclusive=True)
    consume("alone", 2)
    run.call("queue_declare", "owned", exclusive=True, client=1)
    consume("owned", 2)
    run.call("queue_bind", "owned", "amq.direct", "k", client=1)
    run.call("queue_unbind", "owned", "amq.direct", "k", client=2)
    run.call("basic_get", "owned", client=2)

    direct = "amq.rabbitmq.reply-to"
    run.call("queue_declare", direct, passive=True, client=2)
    run.call("basic_publish", "", "q", b"", pika.BasicProperties(reply_to=direct), client=2)
    run.call("basic_publish", "", f"{direct}.stale", b"", client=2)
    consume(direct, 2)
    consume(direct, 2, auto_ack=True)
    consume(direct, 2, auto_ack=True)
