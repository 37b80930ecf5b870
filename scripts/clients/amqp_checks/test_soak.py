"""The clients of the soak run through a stall and a kill, and their checks against known-bad histories."""

import unittest
from dataclasses import replace

from .fixture import ClusterTest
from .soak import QUEUES, History, Load


class Checks(unittest.TestCase):
    def test_check_rejects_each_anomaly(self):
        billing, shipping = QUEUES
        good = History(sent={1, 2, 3}, confirmed={1, 2}, received={billing: {1, 2, 3}, shipping: {1, 2}})
        good.check()
        for violation, history in [
            ("confirmed messages are lost", replace(good, confirmed={1, 2, 3})),
            ("missed a confirmed binding", replace(good, returned={3})),
            ("no client has published", replace(good, sent={1, 2})),
        ]:
            self.assertRaisesRegex(AssertionError, violation, history.check)


class Clients(ClusterTest):
    def test_history_is_valid_through_stall_and_kill_of_leader(self):
        load = Load(",".join(f"{host}:{port}" for host, port in self.servers.addresses), "guest")
        self.addCleanup(load.stop)
        load.await_progress()
        for fault in (self.servers.paused, self.servers.killed):
            with fault(self.servers.leader(QUEUES[0])):
                for _ in range(5):
                    load.await_progress()
            load.await_progress()
        print(load.suspend_and_check())

        self.channel().queue_declare("permanent")
        load.temporary_queues.add("permanent")
        self.assertFalse(load.forget_deleted_queues())
