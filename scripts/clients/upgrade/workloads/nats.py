"""Acknowledged NATS publishes with nats-py."""

import asyncio
from collections.abc import Sequence

import nats

from . import broker


async def ignore(_error: Exception) -> None:
    """Replaces the library's logging of errors that it also raises."""


class Capture(broker.Topic):
    """JetStream publishes with message IDs to a subject that a topic captures."""

    transient_errors = (*broker.Topic.transient_errors, nats.errors.Error, OSError)

    def __init__(self, name: str, addresses: Sequence[str], token: str, nats_servers: Sequence[str]) -> None:
        super().__init__(name, addresses, token)
        self.nats_servers = dict(zip(addresses, nats_servers, strict=True))

    def prepare(self) -> None:
        super().prepare()
        self.put(f"{self.path}/capture", {"subjects": [self.name]})

    def write(self, address: str, number: int) -> None:
        asyncio.run(self.publish(self.nats_servers[address], number))

    async def publish(self, server: str, number: int) -> None:
        options = {"allow_reconnect": False, "max_reconnect_attempts": 1, "reconnect_time_wait": 0, "error_cb": ignore}
        async with await nats.connect(f"nats://{server}", token=self.token, **options) as client:
            jetstream = client.jetstream()
            await jetstream.publish(self.name, b"%d" % number, headers={"Nats-Msg-Id": str(number)})
