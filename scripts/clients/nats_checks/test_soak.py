"""The clients of the soak run through a stall and a kill, and their checks against known-bad histories."""

import asyncio
import unittest

from . import fixture
from .soak import History, Load


class Checks(unittest.TestCase):
    def test_check_allows_losses_and_rejects_each_anomaly(self):
        for violation, anomaly in [
            ("message 2 of publisher 7 after 2", lambda history: history.receive(0, 7, 2)),
            ("message 1 of publisher 7 after 2", lambda history: history.receive(0, 7, 1)),
            ("has not sent message 3", lambda history: history.receive(0, 7, 3)),
            ("twice", lambda history: history.receive_job(7, 0)),
        ]:
            history = History(sent={7: 3})
            history.receive(0, 7, 0)
            history.receive(0, 7, 2)
            history.receive(1, 7, 1)
            history.receive_job(7, 0)
            history.check()
            anomaly(history)
            self.assertRaisesRegex(AssertionError, violation, history.check)


class Clients(fixture.ClusterTest):
    async def start_load(self):
        load = Load(",".join(f"{host}:{port}" for host, port in self.servers.addresses), "guest")
        self.addAsyncCleanup(load.stop)
        await load.await_progress()
        return load

    async def test_history_and_interest_are_valid_after_stall_and_kill_of_leader(self):
        load = await self.start_load()
        for fault in (self.servers.paused, self.servers.killed):
            with fault(self.servers.leader()):
                await fixture.eventually("responders are replaced", lambda: len(load.retired) >= 20)
            print(await load.suspend_and_check())
            load.resume()

    async def test_check_does_not_pass_while_interest_is_left_over(self):
        load = await self.start_load()
        subscriber = await self.connect()
        subscription = await subscriber.subscribe("left.over", cb=fixture.echo)
        for index in range(self.size):
            await fixture.synchronize(await self.connect(index), subscriber)
        load.retired.add("left.over")
        check = asyncio.create_task(load.suspend_and_check())
        await fixture.eventually("the check retries", lambda: subscription.delivered >= 10 or check.done())
        self.assertFalse(check.done())
        await subscription.unsubscribe()
        await check
