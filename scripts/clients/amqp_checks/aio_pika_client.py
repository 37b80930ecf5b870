"""aio-pika with its default settings; see `BasicsCheck` and `RoundChecks` in fixture.py."""

import asyncio
import itertools
import sys
from datetime import UTC, datetime
from typing import Any

import aio_pika
from aio_pika.abc import AbstractChannel, AbstractIncomingMessage
from aio_pika.exceptions import AMQPError, ChannelInvalidStateError, MessageProcessError, PublishError
from aio_pika.patterns import JsonRPC, Master, NackMessage

PUBLISH_CONCURRENCY = 500


async def check_topic_routing(channel: AbstractChannel) -> None:
    exchange = await channel.declare_exchange("logs", aio_pika.ExchangeType.TOPIC)
    queue = await channel.declare_queue(exclusive=True)
    await queue.bind(exchange, "*.error")
    headers: dict[str, Any] = {"attempt": 3, "tags": ["a", 1], "nested": {"ok": True}, "none": None}
    sent_at = datetime(2024, 5, 6, tzinfo=UTC)
    await exchange.publish(aio_pika.Message(b"disk", headers=headers, timestamp=sent_at), "kernel.error")
    async with queue.iterator() as messages:
        message = await anext(messages)
        await message.ack()
    assert (message.body, message.headers, message.timestamp) == (b"disk", headers, sent_at), message
    try:
        await exchange.publish(aio_pika.Message(b"unroutable"), "kernel.info")
    except PublishError as error:
        assert "NO_ROUTE" in str(error), error
    else:
        raise AssertionError("the unroutable message was not returned")


async def check_rpc(channel: AbstractChannel) -> None:
    async def multiply(*, left: int, right: int) -> int:
        return left * right

    rpc = await JsonRPC.create(channel)
    await rpc.register("multiply", multiply, auto_delete=True)
    products = await asyncio.gather(*(rpc.proxy.multiply(left=number, right=3) for number in range(50)))
    assert products == [number * 3 for number in range(50)], products

    # An expired call returns to its caller through a headers exchange.
    await channel.declare_queue("idle", auto_delete=True, arguments={"x-dead-letter-exchange": rpc.DLX_NAME})
    try:
        await rpc.call("idle", expiration=1)
    except TimeoutError:
        pass
    else:
        raise AssertionError("the call did not expire")
    try:
        await rpc.call("unknown")
    except MessageProcessError:
        pass
    else:
        raise AssertionError("the call of an unknown method was not returned")
    await rpc.close()


async def check_worker(channel: AbstractChannel) -> None:
    attempts: asyncio.Queue[int] = asyncio.Queue()
    failed: set[int] = set()

    async def work(*, number: int) -> None:
        attempts.put_nowait(number)
        if number not in failed:
            failed.add(number)
            raise NackMessage(requeue=True)

    master = Master(channel)
    await master.create_worker("tasks", work, auto_delete=True)
    for number in range(10):
        await master.proxy.tasks(number=number)
    seen = [await attempts.get() for _ in range(20)]
    assert sorted(seen) == sorted([*range(10)] * 2), seen


async def basics(url: str) -> None:
    async with await aio_pika.connect_robust(url) as connection:
        await check_topic_routing(await connection.channel(on_return_raises=True))
        await check_rpc(await connection.channel())
        await check_worker(await connection.channel())
    print("done")


async def rounds(url: str, queue_name: str, size: int) -> None:
    connection = await aio_pika.connect_robust(url)
    channel = await connection.channel()
    # After a reconnection, the client declares this queue again under the same name.
    await channel.declare_queue(exclusive=True)
    queue = await channel.declare_queue(queue_name, durable=True, arguments={"x-queue-type": "quorum"})
    missing: set[bytes] = set()
    permits = asyncio.Semaphore(PUBLISH_CONCURRENCY)

    async def on_message(message: AbstractIncomingMessage) -> None:
        missing.discard(message.body)
        await message.ack()

    async def publish(body: bytes) -> None:
        async with permits:
            while True:
                try:
                    await channel.default_exchange.publish(aio_pika.Message(body), queue_name)
                    return
                except AMQPError, ChannelInvalidStateError, ConnectionError:
                    await asyncio.sleep(0.1)

    await queue.consume(on_message)
    for first in itertools.count(step=size):
        bodies = [b"%d" % number for number in range(first, first + size)]
        missing.update(bodies)
        await asyncio.gather(*map(publish, bodies))
        while missing:
            await asyncio.sleep(0.01)
        print("round", flush=True)


if __name__ == "__main__":
    _, mode, server_url, *rest = sys.argv
    asyncio.run(basics(server_url) if mode == "basics" else rounds(server_url, rest[0], int(rest[1])))
