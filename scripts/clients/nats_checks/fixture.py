"""Test classes that share a cluster, and the checks that every client program passes."""

import asyncio
import logging
import os
import ssl
import unittest
import uuid
from contextlib import suppress

import nats
from nats.errors import NoRespondersError
from qa import partitions
from qa.cluster_tests import WAIT_SECONDS, Program, SharedClusterTest
from qa.skip import skip

from .servers import CLIENT_CABLE, PEER_CABLE, Brokers, NatsServers

AGAINST_NATS_SERVER = bool(os.environ.get("NATS_ORIGINAL"))
POLL_INTERVAL_SECONDS = 0.02
PROBE_TIMEOUT_SECONDS = 2

# Because nats-py starts TLS on an open stream, asyncio warns at the end of every connection.
logging.getLogger("asyncio").setLevel(logging.ERROR)


def quartet_only(test):
    """Leaves a test or a class out of a run against nats-server."""
    return None if AGAINST_NATS_SERVER else test


async def eventually(what, condition):
    """Waits until a function or a coroutine function returns true."""
    try:
        async with asyncio.timeout(WAIT_SECONDS):
            while not (await result if asyncio.iscoroutine(result := condition()) else result):
                await asyncio.sleep(POLL_INTERVAL_SECONDS)
    except TimeoutError:
        raise AssertionError(f"timed out waiting until {what}") from None


async def flush(client):
    """nats-py writes the PING of a flush ahead of its buffered commands, so only a second flush covers them."""
    await client.flush(WAIT_SECONDS)
    await client.flush(WAIT_SECONDS)


async def echo(request):
    await request.respond(request.data)


async def probe(client, subject):
    """Returns the result of a request: `answered`, `no responders` or `timeout`."""
    try:
        await client.request(subject, timeout=PROBE_TIMEOUT_SECONDS)
    except NoRespondersError:
        return "no responders"
    except TimeoutError:
        return "timeout"
    return "answered"


async def await_probe(client, subject, expected):
    async def has_result():
        return await probe(client, subject) == expected

    await eventually(f"the result of a request to {subject} is '{expected}'", has_result)


async def synchronize(publisher, *subscribers):
    """Waits until the publisher's server knows the subscribers' interest, and they have its earlier messages."""
    for subscriber in subscribers:
        subject = f"app.probe.{uuid.uuid4().hex}"
        subscription = await subscriber.subscribe(subject, cb=echo)
        await await_probe(publisher, subject, "answered")
        await subscription.unsubscribe()


async def take(subscription):
    """Returns the messages that a subscription has received so far."""
    return [await subscription.next_msg(None) for _ in range(subscription.pending_msgs)]


async def payloads(subscription):
    return [message.data for message in await take(subscription)]


class ClusterTest(SharedClusterTest, unittest.IsolatedAsyncioTestCase):
    """Tests that share a cluster, with helpers for nats-py. `errors` collects the clients' asynchronous errors."""

    size = 3
    secure = False

    @classmethod
    def minority(cls):
        return ()

    @classmethod
    def new_servers(cls):
        return (NatsServers if AGAINST_NATS_SERVER else Brokers)(cls.size, cls.secure, cls.minority())

    async def asyncSetUp(self):
        # The debug mode is several times slower.
        asyncio.get_running_loop().set_debug(False)
        self.errors = []

    async def connect(self, index=0, token=None, url=None, **options):
        async def on_error(error):
            self.errors.append(error)

        async def close():
            # The test may have killed the server.
            with suppress(OSError):
                await client.close()

        defaults = {"allow_reconnect": False, "connect_timeout": WAIT_SECONDS, "error_cb": on_error}
        if self.secure:
            defaults["tls"] = ssl.create_default_context(cafile=self.servers.ca_file)
        client = await nats.connect(url or self.servers.url(index, token), **defaults | options)
        self.addAsyncCleanup(close)
        return client

    async def connect_to_each(self):
        """Returns a client of each server, once each server has a link to all others."""
        clients = [await self.connect(index) for index in range(self.size)]
        for client in clients:
            await synchronize(client, *clients)
        return clients


class PartitionTest(ClusterTest):
    """Tests with tokens and TLS, in which `PEER_CABLE.cut()` separates node 0 from the other nodes."""

    secure = True

    @classmethod
    def minority(cls):
        if not partitions.is_possible():
            reason = "a partition needs iproute2 and a private network namespace"
            skip("test-suite nats", reason)
            raise unittest.SkipTest(reason)
        return cls.enterClassContext(partitions.minority(PEER_CABLE, CLIENT_CABLE))


class BasicsCheck:
    """Runs `command basics URL URL`, which uses the client's features across two servers, prints `done` and exits."""

    def test_features_work(self):
        with Program([*self.command, "basics", self.servers.url(1), self.servers.url(2)], self.servers) as program:
            program.await_success()


class Rounds:
    """Runs `command rounds PUBLISHER_URL SUBSCRIBER_URL SUBJECT SIZE`, which works in rounds until it is killed.

    In each round, the program publishes SIZE numbered messages between two requests to the same subject. The second
    reply reports what the subscriber has received. The program prints `round` if that is each message once and in
    order, `wrong` if it is anything else, and `failed` if a request gets no reply.
    """

    def rounds(self, publisher, subscriber, size=100):
        urls = [self.servers.url(publisher), self.servers.url(subscriber)]
        return Program([*self.command, "rounds", *urls, f"rounds.{uuid.uuid4().hex}", str(size)], self.servers)


class RoundChecks(Rounds):
    def test_large_batch_is_delivered_in_order(self):
        with self.rounds(1, 2, size=100_000) as program:
            program.await_lines("round")
            self.assertEqual(program.count("wrong"), 0)

    def test_stalled_leader_costs_other_clients_no_message(self):
        leader = self.servers.leader()
        with self.rounds(*({0, 1, 2} - {leader})) as program:
            program.await_whole_round()
            with self.servers.paused(leader):
                program.await_lines("round", 20)
            program.await_whole_round()
            self.assertEqual(program.count("wrong"), 0)

    def test_client_moves_to_discovered_server_after_each_crash(self):
        with self.rounds(0, 1) as program:
            for index in range(self.size):
                program.await_whole_round()
                with self.servers.killed(index):
                    program.await_whole_round()

    def test_client_continues_through_rolling_restart(self):
        with self.rounds(0, 1) as program:
            for index in range(self.size):
                program.await_whole_round()
                self.servers.shut_down(index)
                self.servers.restart(index)
            program.await_whole_round()


class PartitionChecks(Rounds):
    def test_each_side_works_during_partition_and_both_afterwards(self):
        with self.rounds(1, 0) as across, self.rounds(0, 0) as minority, self.rounds(1, 2) as majority:
            for program in (across, minority, majority):
                program.await_whole_round()
            with PEER_CABLE.cut():
                across.await_lines("failed", 2)
                minority.await_whole_round()
                majority.await_whole_round()
            across.await_whole_round()
            self.assertEqual(minority.count("wrong") + majority.count("wrong"), 0)
