"""Runs operations with pika, and records what the server responds, for a comparison of two servers."""

import random
from collections.abc import Callable
from contextlib import suppress
from typing import Any, NamedTuple, Self

import pika
from pika import spec
from pika.exceptions import AMQPError, ChannelClosedByBroker, ConnectionClosedByBroker, NackError, UnroutableError
from qa.servers import wait_until

from .servers import Servers

WAIT_SECONDS = 60


class Step(NamedTuple):
    operation: str
    result: Any


class Failure(NamedTuple):
    """The fields of `channel.close` or `connection.close`, without the text."""

    scope: str
    code: int
    class_id: int
    method_id: int


class EncodedProperties(spec.BasicProperties):
    """Properties with their bytes on the wire, because pika neither sends nor reports the width of a number."""

    encoded = b""

    def decode(self, encoded: bytes, offset: int = 0) -> Self:
        self.encoded = encoded[offset:]
        return super().decode(encoded, offset)

    def encode(self) -> list[bytes]:
        return [self.encoded]


failures: list[Failure] = []


def record_failures(close: Any, scope: str) -> None:
    """Extends a close method to keep its class and method, which pika's exceptions omit."""

    def decode(self: Any, encoded: bytes, offset: int = 0) -> Any:
        original(self, encoded, offset)
        failures.append(Failure(scope, self.reply_code, self.class_id, self.method_id))
        return self

    original = close.decode
    close.decode = decode


record_failures(spec.Channel.Close, "channel")
record_failures(spec.Connection.Close, "connection")
spec.props[spec.BasicProperties.INDEX] = EncodedProperties


class Client:
    """A connection with one confirming channel. Both are reopened after an error."""

    def __init__(self, url: str) -> None:
        self.parameters = pika.URLParameters(url)
        self.connection = pika.BlockingConnection(self.parameters)
        self.open_channel: Any = None

    def channel(self) -> Any:
        if not self.connection.is_open:
            self.connection = pika.BlockingConnection(self.parameters)
            self.open_channel = None
        if not (self.open_channel and self.open_channel.is_open):
            self.open_channel = self.connection.channel()
            self.open_channel.confirm_delivery()
        return self.open_channel

    def attempt(self, action: Callable[[Any], Any]) -> Any:
        """Returns the result of `action`, or how it failed."""
        channel = self.channel()
        try:
            result = action(channel)
        except UnroutableError as error:
            return [vars(message.method) for message in error.messages]
        except NackError:
            return "nack"
        except ChannelClosedByBroker, ConnectionClosedByBroker:
            return failures.pop()
        return vars(result.method) if isinstance(result, pika.frame.Method) else result


class Transcript:
    """The operations of one scenario and their results. At its end, it deletes the queues and exchanges."""

    def __init__(self, servers: Servers, seed: int) -> None:
        self.random = random.Random(seed)
        self.steps: list[Step] = []
        # Each client uses another node if there are several, so a result must not depend on the node.
        self.clients = [Client(servers.url(index % servers.size)) for index in range(3)]
        self.queues: set[str] = set()
        self.exchanges: set[str] = set()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_exception: object) -> None:
        for client in self.clients:
            # Only the owner can delete an exclusive queue.
            for queue in self.queues:
                client.attempt(lambda channel, queue=queue: channel.queue_delete(queue))
        for exchange in self.exchanges:
            self.clients[0].attempt(lambda channel, exchange=exchange: channel.exchange_delete(exchange))
        for client in self.clients:
            with suppress(AMQPError):
                client.connection.close()

    def record(self, operation: str, action: Callable[[Any], Any], client: int | None = None) -> Any:
        """Runs `action` on the channel of the given client, or of a random one."""
        index = self.random.randrange(len(self.clients)) if client is None else client
        result = self.clients[index].attempt(action)
        self.steps.append(Step(f"client {index}: {operation}", result))
        return result

    def call(self, method: str, *arguments: Any, client: int | None = None, **options: Any) -> Any:
        """Calls a method of pika's channel."""
        if method == "queue_declare":
            self.queues.add(arguments[0])
        elif method == "exchange_declare":
            self.exchanges.add(arguments[0])
        operation = f"{method} {arguments} {options}"
        return self.record(operation, lambda channel: getattr(channel, method)(*arguments, **options), client)


def await_message(channel: Any, queue: str) -> tuple[Any, EncodedProperties, bytes]:
    """Gets the next message without acknowledging it."""
    responses = []

    def has_message() -> bool:
        responses.append(channel.basic_get(queue))
        return responses[-1][0] is not None

    wait_until(f"{queue} has a message", has_message, WAIT_SECONDS)
    return responses[-1]


def first_difference(expected: list[Step], actual: list[Step]) -> str | None:
    """Describes the first step with different results, and the steps that led to it."""
    for index, (wanted, got) in enumerate(zip(expected, actual, strict=False)):
        if wanted != got:
            earlier = "".join(f"  {step.operation} -> {step.result}\n" for step in expected[:index])
            return f"after\n{earlier}{wanted.operation}\n  RabbitMQ: {wanted.result}\n  actual:   {got.result}"
    return None if len(expected) == len(actual) else f"{len(actual)} steps instead of {len(expected)}"
