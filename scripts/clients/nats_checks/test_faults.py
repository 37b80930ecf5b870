"""Interest and delivery while brokers fail, and beside a subscriber that does not read."""

import asyncio

from qa.compatibility.protocols import nats as raw

from . import fixture
from .fixture import await_probe, echo, eventually, flush, payloads, quartet_only, synchronize
from .servers import PEER_CABLE

SERVICES = 200
MEBIBYTE = 1 << 20


async def serve(client, prefix):
    """Returns responders by subject. Every second one is in a queue group, and every third one has a wildcard."""
    subscriptions = {}
    for number in range(SERVICES):
        pattern = f"{prefix}.{number}.{'call' if number % 3 else '*'}"
        group = "instances" if number % 2 else ""
        subscriptions[f"{prefix}.{number}.call"] = await client.subscribe(pattern, group, echo)
    return subscriptions


async def await_probes(client, subjects, expected):
    await asyncio.gather(*(await_probe(client, subject, expected) for subject in subjects))


async def change_interest(client, prefix, old):
    """Replaces the responders in `old`, and returns the new ones."""
    for subscription in old.values():
        await subscription.unsubscribe()
    new = await serve(client, prefix)
    await flush(client)
    return new


class Crashes(fixture.ClusterTest):
    async def test_restarted_broker_learns_all_interest_and_its_own_is_forgotten(self):
        doomed, *survivors = await self.connect_to_each()
        lost = await serve(doomed, "lost")
        kept = await serve(survivors[0], "kept")
        await await_probes(survivors[1], lost, "answered")
        with self.servers.killed(0):
            await await_probes(survivors[1], lost, "no responders")
            added = await serve(survivors[1], "added")
        await await_probes(await self.connect(0), [*kept, *added], "answered")

    async def test_stalled_broker_is_forgotten_and_returns_with_current_interest(self):
        stalled, other, _ = await self.connect_to_each()
        own = await serve(stalled, "stalled")
        old = await serve(other, "before-stall")
        await await_probes(other, own, "answered")
        await await_probes(stalled, old, "answered")
        with self.servers.paused(0):
            await await_probes(other, own, "no responders")
            new = await change_interest(other, "after-stall", old)
        await await_probes(other, own, "answered")
        await await_probes(stalled, new, "answered")
        await await_probes(stalled, old, "no responders")

    async def test_client_is_warned_before_graceful_shutdown(self):
        warnings = []

        async def on_warning():
            warnings.append("lame duck")

        await flush(await self.connect(0, lame_duck_mode_cb=on_warning))
        await asyncio.to_thread(self.servers.shut_down, 0)
        self.servers.restart(0)
        await eventually("the client is warned", lambda: warnings)


class NoQuorum(fixture.ClusterTest):
    size = 5

    async def test_two_of_five_brokers_exchange_new_interest_and_messages(self):
        requester, responder, *_ = await self.connect_to_each()
        for index in (2, 3, 4):
            self.servers.kill(index)
        await await_probes(requester, await serve(responder, "minority"), "answered")
        await await_probes(await self.connect(1), await serve(await self.connect(0), "newcomer"), "answered")


class Partition(fixture.PartitionTest):
    async def test_interest_that_changed_on_both_sides_is_exact_after_partition(self):
        minority, majority, _ = await self.connect_to_each()
        views = {minority: majority, majority: minority}
        names = {minority: "minority", majority: "majority"}
        kept = {client: await serve(client, f"{names[client]}.kept") for client in views}
        old = {client: await serve(client, f"{names[client]}.old") for client in views}
        new = {}
        for client, other in views.items():
            await await_probes(other, old[client], "answered")
        with PEER_CABLE.cut():
            for client, other in views.items():
                new[client] = await change_interest(client, f"{names[client]}.new", old[client])
                await await_probes(client, new[client], "answered")
                await await_probes(other, kept[client], "no responders")
        for client, other in views.items():
            await await_probes(other, [*kept[client], *new[client]], "answered")
            await await_probes(other, old[client], "no responders")


class SlowSubscriber(fixture.ClusterTest):
    @quartet_only
    async def test_slow_subscriber_is_disconnected_and_counted_while_others_get_everything(self):
        publisher, healthy, _ = await self.connect_to_each()
        subscription = await healthy.subscribe("video")
        payload = bytes(MEBIBYTE // 2)
        with raw.connect(self.servers.port(1)) as slow:
            slow.subscribe("video", 1)
            slow.subscribe("slow", 2)
            slow.flush()
            await synchronize(publisher, healthy)
            # The default of `live.max_pending_bytes` is 64 MiB, and the kernel buffers some more.
            for _ in range(24):
                for _ in range(8):
                    await publisher.publish("video", payload)
                await synchronize(publisher, healthy)
                self.assertEqual(await payloads(subscription), [payload] * 8)
            await await_probe(publisher, "slow", "no responders")
            with self.assertRaises((raw.NatsError, ConnectionError)):
                slow.flush()
        await eventually("it is counted", lambda: self.servers.metric("nats_server_slow_consumers_total", 1) == 1)
