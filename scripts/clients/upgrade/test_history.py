"""The checks on known-bad histories, and on a store that misbehaves."""

import unittest

from .history import Guarantee, find_violations
from .load import Load, Workload


class Histories(unittest.TestCase):
    def test_each_guarantee_rejects_exactly_its_anomalies(self):
        ordered = {Guarantee.AT_LEAST_ONCE_IN_ORDER, Guarantee.EXACTLY_ONCE_IN_ORDER}
        for received, violation, rejecting in [
            ([0, 1, 2], None, set()),
            ([0, 2], "lost: [1]", set(Guarantee)),
            ([0, 1], "lost: [2]", set(Guarantee)),
            ([0, 1, 2, 3], "never written: [3]", set(Guarantee)),
            ([0, 2, 1], "out of order: [1]", ordered),
            ([0, 1, 0, 2], "duplicated: [0]", {Guarantee.EXACTLY_ONCE_IN_ORDER}),
        ]:
            for guarantee in Guarantee:
                with self.subTest(received=received, guarantee=guarantee):
                    expected = [violation] if guarantee in rejecting else []
                    self.assertEqual(find_violations(received, 3, guarantee), expected)

    def test_only_redelivered_number_may_arrive_late(self):
        guarantee = Guarantee.AT_LEAST_ONCE_IN_ORDER
        self.assertEqual(find_violations([0, 2, 1], 3, guarantee, redelivered={1}), [])
        self.assertEqual(find_violations([2, 1, 0], 3, guarantee, redelivered={1}), ["out of order: [0]"])
        self.assertEqual(find_violations([0, 2], 3, guarantee, redelivered={1}), ["lost: [1]"])

    def test_redelivered_number_must_not_arrive_early(self):
        violations = find_violations([0, 2, 1], 3, Guarantee.AT_LEAST_ONCE_IN_ORDER, redelivered={2})
        self.assertEqual(violations, ["out of order: [1]"])


class MemoryLog(Workload):
    def prepare(self):
        self.numbers = []

    def write(self, address, number):
        self.numbers.append(number)

    def read(self, reader):
        yield from self.numbers[len(reader.received) :]


class Loads(unittest.TestCase):
    def setUp(self):
        self.log = MemoryLog("log", ["first", "second"], "token")
        self.load = Load(self.log)
        self.addCleanup(self.load.close)
        self.load.await_progress_on_every_node(1)

    def test_write_that_is_lost_after_its_delivery_fails_check(self):
        self.load.finish()
        del self.log.numbers[0]
        self.assertRaisesRegex(AssertionError, r"a new reader on first: lost: \[0\]", self.load.finish)

    def test_duplicate_delivery_fails_check(self):
        self.load.finish()
        self.load.readers[1].received.append(0)
        self.assertRaisesRegex(AssertionError, r"the reader on second: duplicated: \[0\]", self.load.finish)

    def test_unexpected_error_fails_wait(self):
        self.log.numbers = None
        self.assertRaisesRegex(AssertionError, "a client has failed", self.load.await_write, self.load.count)
