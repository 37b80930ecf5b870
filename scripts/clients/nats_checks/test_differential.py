"""Runs the same commands on nats-server and on three brokers, and compares every delivery and error."""

import os
import unittest

from . import scenarios
from .servers import Brokers, NatsServers

SEEDS = range(1, int(os.environ.get("NATS_SEEDS", "5")) + 1)


class UnsubscribesLate(scenarios.RandomClients):
    """Behaves like a server that ends a subscription one message too late."""

    def send_unsubscribe(self, client, sid, limit):
        super().send_unsubscribe(client, sid, limit and limit + 1)


class DifferentialTest(unittest.TestCase):
    maxDiff = None

    @classmethod
    def setUpClass(cls):
        cls.original = cls.enterClassContext(NatsServers(1))
        cls.brokers = cls.enterClassContext(Brokers(3))

    def test_deliveries_match(self):
        for seed in SEEDS:
            with self.subTest(seed=seed):
                expected = scenarios.deliveries(self.original, seed)
                actual = scenarios.deliveries(self.brokers, seed)
                for number, (expected_step, actual_step) in enumerate(zip(expected, actual, strict=True)):
                    self.assertEqual(actual_step, expected_step, f"step {number}")

    def test_conversations_match(self):
        for name, commands in scenarios.CONVERSATIONS.items():
            with self.subTest(name):
                expected = scenarios.converse(self.original, commands)
                self.assertEqual(scenarios.converse(self.brokers, commands), expected)

    def test_malformed_input_ends_connection_on_both_and_gets_error_from_broker(self):
        for name, commands in scenarios.MALFORMED.items():
            with self.subTest(name):
                self.assertNotIn("PONG", scenarios.converse(self.original, commands))
                (error,) = scenarios.converse(self.brokers, commands)
                self.assertRegex(error, "^-ERR ")

    def test_late_unsubscribe_is_detected(self):
        expected = scenarios.deliveries(self.original, 1)
        self.assertEqual(scenarios.deliveries(self.original, 1), expected)
        self.assertNotEqual(scenarios.deliveries(self.original, 1, UnsubscribesLate), expected)
