"""The clients of the soak run through one failover, and their checks against known-bad histories."""

import unittest
from dataclasses import replace

from .fixture import ClusterTest
from .soak import Load
from .soak_queues import QueueHistory, StreamHistory, StreamState

FIRST, SECOND, THIRD = (1, 0), (1, 1), (2, 0)


class Checks(unittest.TestCase):
    def test_queue_check_rejects_each_anomaly(self):
        deliveries = [(1, "ann", 1.0), (1, "ann", 2.0), (2, "bob", 1.0)]
        good = QueueHistory(acknowledged={1, 2, 3}, unknown={4, 5}, deliveries=deliveries, removed_at={1: 3.0})
        good.check([2, 3, 4])
        for violation, history, remaining in [
            ("acknowledged jobs are lost", good, [2]),
            ("rejected jobs exist", good, [3, 6]),
            ("jobs are in two places", good, [3, 3]),
            ("jobs went to two workers", replace(good, deliveries=[*deliveries, (2, "ann", 2.0)]), [3]),
            ("finished jobs came back", replace(good, deliveries=[*deliveries, (1, "ann", 4.0)]), [3]),
            ("finished jobs came back", good, [1, 3]),
        ]:
            self.assertRaisesRegex(AssertionError, violation, history.check, remaining)

    def test_stream_check_rejects_each_anomaly(self):
        added = [(FIRST, 1), (SECOND, 2)]
        good = StreamHistory(added, {3, 4}, added, [(FIRST, 1.0)], {FIRST}, {FIRST: 2.0}, [*added, (THIRD, 3)])
        state = StreamState({FIRST: 1, SECOND: 2, THIRD: 3}, {SECOND}, SECOND)
        good.check(state)
        for violation, history, bad_state in [
            ("acknowledged entries are lost", good, replace(state, entries={FIRST: 1, THIRD: 3})),
            ("entries were shown and then lost", good, replace(state, entries=dict(added))),
            ("entries are stored twice", good, replace(state, entries=state.entries | {(3, 0): 3})),
            ("rejected entries exist", good, replace(state, entries=state.entries | {(3, 0): 9})),
            ("ids did not rise", replace(good, added=added[::-1]), state),
            ("the reader has skipped entries", replace(good, read=added[1:]), state),
            ("entries were delivered as new twice", replace(good, delivered=added * 2), state),
            ("deliveries were undone", good, replace(state, last_delivered=FIRST)),
            ("pending entries are lost", good, replace(state, pending=set())),
            ("acknowledged entries came back", good, replace(state, pending={FIRST, SECOND})),
            ("acknowledged entries came back", replace(good, claimed=[(FIRST, 3.0)]), state),
        ]:
            self.assertRaisesRegex(AssertionError, violation, history.check, bad_state)


class Clients(ClusterTest):
    def test_histories_are_valid_through_stall_and_kill_of_primary(self):
        load = Load(",".join(f"{host}:{port}" for host, port in self.cluster.addresses), self.cluster.token)
        self.addCleanup(load.is_running.clear)
        load.await_progress()
        self.pause_primary_until_replaced(load.await_progress)
        load.await_progress()
        self.cluster.kill(self.cluster.primary().name)
        print(load.suspend_and_check())
