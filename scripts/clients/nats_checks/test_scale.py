"""Ten times the connections, subscriptions and concurrent requests of a usual application."""

import asyncio
import os
import resource

from qa.cluster_tests import WAIT_SECONDS

from .fixture import ClusterTest, await_probe, echo, flush, payloads, synchronize

CONNECTIONS = 1000
CONCURRENT_LOGINS = 20
SUBSCRIPTIONS = 100_000
SUBSCRIPTIONS_PER_CONNECTION = 10_000
REQUESTS = 10_000


def setUpModule():
    _, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))


class Scale(ClusterTest):
    secure = True

    async def test_each_of_many_connections_gets_broadcast_and_group_gets_job_once(self):
        publisher, *_ = await self.connect_to_each()
        clients = []
        while len(clients) < CONNECTIONS:
            clients += await asyncio.gather(*(self.connect(number % self.size) for number in range(CONCURRENT_LOGINS)))
        broadcasts = [await client.subscribe("news") for client in clients]
        members = [await client.subscribe("jobs", "workers") for client in clients]
        await asyncio.gather(*map(flush, clients))
        # A broker announces its subscriptions in order, so one client of each broker is enough.
        await synchronize(publisher, *clients[: self.size])
        jobs = [b"%d" % number for number in range(CONNECTIONS)]
        for job in jobs:
            await publisher.publish("jobs", job)
        await publisher.publish("news", b"finished")
        for subscription in broadcasts:
            self.assertEqual((await subscription.next_msg(WAIT_SECONDS)).data, b"finished")
        self.assertCountEqual([job for member in members for job in await payloads(member)], jobs)

    async def test_restarted_broker_learns_many_subscriptions(self):
        subscribers = [await self.connect(1) for _ in range(SUBSCRIPTIONS // SUBSCRIPTIONS_PER_CONNECTION)]
        subscriptions = []
        for number in range(SUBSCRIPTIONS):
            subscriber = subscribers[number % len(subscribers)]
            subscriptions.append(await subscriber.subscribe(f"devices.{number}.{'*' if number % 2 else 'state'}"))
        for subscriber in subscribers:
            await flush(subscriber)
        self.servers.kill(0)
        self.servers.restart(0)

        publisher = await self.connect(0)
        # The interest of a new link arrives in no particular order, but before that of later subscriptions.
        await synchronize(publisher, *subscribers)
        for number in range(SUBSCRIPTIONS):
            await publisher.publish(f"devices.{number}.state", b"%d" % number)
        await synchronize(publisher, *subscribers)
        for number, subscription in enumerate(subscriptions):
            self.assertEqual(await payloads(subscription), [b"%d" % number])

        for subscriber in subscribers:
            await subscriber.close()
        for number in range(0, SUBSCRIPTIONS, 997):
            await await_probe(publisher, f"devices.{number}.state", "no responders")

    async def test_each_of_many_concurrent_requests_gets_its_reply(self):
        requester, *responders = await self.connect_to_each()
        for responder in responders:
            await responder.subscribe("concurrent", "instances", echo)
        await synchronize(requester, *responders)
        numbers = [b"%d" % number for number in range(REQUESTS)]
        replies = await asyncio.gather(*(requester.request("concurrent", it, WAIT_SECONDS) for it in numbers))
        self.assertEqual([reply.data for reply in replies], numbers)

    async def test_largest_payload_crosses_brokers(self):
        requester, responder, _ = await self.connect_to_each()
        await responder.subscribe("large", cb=echo)
        await synchronize(requester, responder)
        for _ in range(10):
            payload = os.urandom(requester.max_payload)
            self.assertEqual((await requester.request("large", payload, WAIT_SECONDS)).data, payload)
