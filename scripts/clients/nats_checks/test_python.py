"""nats-py on three brokers with tokens and TLS."""

import asyncio

from nats.errors import Error
from nats.js.errors import NoStreamResponseError, ServiceUnavailableError
from qa.cluster_tests import WAIT_SECONDS

from .fixture import ClusterTest, await_probe, echo, eventually, flush, payloads, quartet_only, synchronize, take

NUMBERS = [b"%d" % number for number in range(300)]


class TokensAndTls(ClusterTest):
    secure = True

    async def test_wildcards_match_across_brokers(self):
        publisher, subscriber, _ = await self.connect_to_each()
        expected = {
            "orders.*": ["orders.eu", "orders.größe/1"],
            "orders.>": ["orders.eu", "orders.eu.created", "orders.größe/1"],
            "*.eu.created": ["orders.eu.created", "returns.eu.created"],
            "orders": ["orders"],
        }
        subscriptions = {pattern: await subscriber.subscribe(pattern) for pattern in expected}
        await synchronize(publisher, subscriber)
        for subject in ("orders", "orders.eu", "orders.eu.created", "returns.eu.created", "orders.größe/1", "Orders"):
            await publisher.publish(subject)
        await synchronize(publisher, subscriber)
        for pattern, subscription in subscriptions.items():
            self.assertEqual([message.subject for message in await take(subscription)], expected[pattern], pattern)

    async def test_subscriber_gets_messages_of_each_publisher_in_order(self):
        clients = await self.connect_to_each()
        subscriptions = [await client.subscribe("ordered.*") for client in clients]
        for client in clients:
            await synchronize(client, *clients)
        for number in NUMBERS:
            for index, client in enumerate(clients):
                await client.publish(f"ordered.{index}", number)
        for client in clients:
            await synchronize(client, *clients)
        for subscription in subscriptions:
            messages = await take(subscription)
            for index in range(len(clients)):
                self.assertEqual([it.data for it in messages if it.subject == f"ordered.{index}"], NUMBERS)

    async def test_queue_group_gets_each_message_once_across_patterns_and_brokers(self):
        publisher, *others = await self.connect_to_each()
        members = [await others[0].subscribe("jobs.*", "workers"), await others[1].subscribe("jobs.>", "workers")]
        auditor = await others[1].subscribe("jobs.print", "auditors")
        await synchronize(publisher, *others)
        for number in NUMBERS:
            await publisher.publish("jobs.print", number)
        await synchronize(publisher, *others)
        first, second = [await payloads(member) for member in members]
        self.assertCountEqual(first + second, NUMBERS)
        self.assertTrue(first and second, "one member has received every message")
        self.assertEqual(await payloads(auditor), NUMBERS)

    async def test_first_request_of_connection_gets_reply_with_headers(self):
        _, other, responder = await self.connect_to_each()
        await responder.subscribe("echo", cb=echo)
        await synchronize(other, responder)
        # The client subscribes to its inbox and publishes without a flush in between.
        requester = await self.connect(1)
        headers = {"Content-Type": "application/octet-stream", "x-request": "7"}
        reply = await requester.request("echo", b"\0\r\n\xff", WAIT_SECONDS, headers=headers)
        self.assertEqual((reply.data, reply.headers), (b"\0\r\n\xff", headers))

    async def test_request_has_no_responders_after_last_one_has_left(self):
        requester, responder, _ = await self.connect_to_each()
        await await_probe(requester, "service", "no responders")
        await responder.subscribe("service", "instances", echo)
        await await_probe(requester, "service", "answered")
        await responder.close()
        await await_probe(requester, "service", "no responders")

    async def test_subscription_with_limit_ends_its_interest(self):
        requester, responder, _ = await self.connect_to_each()
        subscription = await responder.subscribe("twice", cb=echo)
        await subscription.unsubscribe(limit=2)
        await synchronize(requester, responder)
        for _ in range(2):
            await requester.request("twice", timeout=WAIT_SECONDS)
        await await_probe(requester, "twice", "no responders")

    async def test_client_without_echo_gets_only_messages_of_others(self):
        other = await self.connect()
        client = await self.connect(no_echo=True)
        subscription = await client.subscribe("chat")
        await client.publish("chat", b"own")
        await flush(client)
        await other.publish("chat", b"other")
        await synchronize(other, client)
        self.assertEqual(await payloads(subscription), [b"other"])

    async def test_drain_handles_pending_messages(self):
        client = await self.connect(drain_timeout=WAIT_SECONDS)
        handled = []

        async def handle(message):
            await asyncio.sleep(0)
            handled.append(message.data)

        await client.subscribe("drained", cb=handle)
        for number in NUMBERS:
            await client.publish("drained", number)
        await client.flush(WAIT_SECONDS)
        await client.drain()
        self.assertEqual(handled, NUMBERS)

    async def test_client_discovers_all_servers(self):
        client = await self.connect()
        ports = {self.servers.port(index) for index in range(self.size)}
        await eventually("the client knows all servers", lambda: {url.port for url in client.servers} == ports)

    async def test_jetstream_calls_fail_without_timeout(self):
        client = await self.connect()
        # The wildcards of an earlier test may still exist.
        await await_probe(client, "unstored", "no responders")
        streams = client.jetstream(timeout=WAIT_SECONDS)
        with self.assertRaises(ServiceUnavailableError):
            await streams.add_stream(name="ORDERS", subjects=["orders.>"])
        with self.assertRaises(ServiceUnavailableError):
            await streams.key_value("settings")
        with self.assertRaises(NoStreamResponseError):
            await streams.publish("unstored")

    async def test_wrong_token_is_rejected(self):
        with self.assertRaisesRegex(Error, "Authorization Violation"):
            await self.connect(token="wrong")

    @quartet_only
    async def test_token_works_as_password_of_any_user(self):
        client = await self.connect(token=f"anyone:{self.servers.password}")
        await synchronize(client, client)

    async def assert_violation(self, client, operation):
        self.errors.clear()
        await operation
        await flush(client)
        self.assertRegex(" ".join(map(str, self.errors)), "permissions violation")

    @quartet_only
    async def test_limited_token_serves_requests_only_within_its_prefix(self):
        admin, _, _ = await self.connect_to_each()
        limited = await self.connect(1, self.servers.tokens["limited"])
        await limited.subscribe("app.echo", cb=echo)
        private = await admin.subscribe("private")
        await synchronize(admin, limited)
        await synchronize(limited, admin)
        self.assertEqual((await admin.request("app.echo", b"7", WAIT_SECONDS)).data, b"7")

        await self.assert_violation(limited, limited.publish("private"))
        for pattern in ("private", ">", "*.echo"):
            await self.assert_violation(limited, limited.subscribe(pattern))
        await synchronize(limited, admin)
        self.assertEqual(await take(private), [])

    @quartet_only
    async def test_wildcards_do_not_receive_replies_of_other_clients(self):
        requester, responder, observer = await self.connect_to_each()
        await responder.subscribe("salary", cb=echo)
        everything = await observer.subscribe(">")
        await self.assert_violation(observer, observer.subscribe("_INBOX.>"))
        await synchronize(requester, responder, observer)
        await synchronize(responder, observer)
        await requester.request("salary", b"secret", WAIT_SECONDS)
        await synchronize(requester, observer)
        await synchronize(responder, observer)
        self.assertEqual([it.subject for it in await take(everything) if it.data == b"secret"], ["salary"])
