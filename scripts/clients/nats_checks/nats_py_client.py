"""The nats-py program of the suite. fixture.py describes its command `rounds`."""

import asyncio
import sys

import nats
from nats.aio.client import Client
from nats.aio.msg import Msg

RETRY_INTERVAL_SECONDS = 0.05


class Subscriber:
    def __init__(self) -> None:
        self.received = 0
        self.in_order = 0

    async def on_message(self, message: Msg) -> None:
        if message.reply:
            report = b"%d %d" % (self.received, self.in_order)
            self.received = self.in_order = 0
            await message.respond(report)
        else:
            self.in_order += int(message.data) == self.received
            self.received += 1


async def connect(url: str) -> Client:
    return await nats.connect(url, max_reconnect_attempts=-1, reconnect_time_wait=RETRY_INTERVAL_SECONDS)


async def run_round(publisher: Client, subject: str, size: int) -> str:
    timeout = 5 + size / 1000
    try:
        await publisher.request(subject, timeout=timeout)
        for number in range(size):
            await publisher.publish(subject, b"%d" % number)
        reply = await publisher.request(subject, timeout=timeout)
    except nats.errors.Error:
        return "failed"
    return "round" if reply.data == b"%d %d" % (size, size) else "wrong"


async def rounds(publisher_url: str, subscriber_url: str, subject: str, size: str) -> None:
    subscriber = await connect(subscriber_url)
    await subscriber.subscribe(subject, cb=Subscriber().on_message)
    publisher = await connect(publisher_url)
    while True:
        print(await run_round(publisher, subject, int(size)), flush=True)
        await asyncio.sleep(RETRY_INTERVAL_SECONDS)


if __name__ == "__main__":
    asyncio.run({"rounds": rounds}[sys.argv[1]](*sys.argv[2:]))
