"""Retries and comparisons for clusters whose members have only just started."""

import time
from collections.abc import Callable

from qa.compatibility.protocols import amqp, kafka, nats, redis
from qa.servers import TIMEOUT_SECONDS

RETRY_INTERVAL_SECONDS = 0.2


class MismatchError(Exception):
    """A listener has returned an unexpected result."""


def expect(what: str, actual: object, expected: object) -> None:
    if actual != expected:
        raise MismatchError(f"{what}: expected {expected!r}, got {actual!r}")


def eventually(check: Callable[[], object]) -> None:
    """Retries the check until it succeeds. After the timeout, it raises the last error."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while True:
        try:
            check()
            return
        except MismatchError, OSError, amqp.AmqpError, kafka.KafkaError, nats.NatsError, redis.RedisError:
            if time.monotonic() > deadline:
                raise
        time.sleep(RETRY_INTERVAL_SECONDS)
