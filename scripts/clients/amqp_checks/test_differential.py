"""Runs seeded scenarios on RabbitMQ and on three brokers, and compares every result.

With --rabbitmq, both runs use the same RabbitMQ, which shows that the scenarios are deterministic.
"""

import os
import unittest

from . import arguments, differences, scenarios
from .fixture import AGAINST_RABBITMQ
from .servers import Brokers, RabbitMq
from .transcript import Failure, Step, Transcript, first_difference

SEEDS = range(1, int(os.environ.get("AMQP_SEEDS", "2")) + 1)


class LosesUnbinds(Transcript):
    """Behaves like a server that confirms `queue.unbind` without applying it."""

    def call(self, method, *arguments, **options):
        result = super().call(method, *arguments, **options)
        if method == "queue_unbind":
            self.clients[0].attempt(lambda channel: channel.queue_bind(*arguments))
        return result


def steps(scenario, servers, seed, transcript=Transcript):
    with transcript(servers, seed) as run:
        scenario(run)
    return run.steps


class DifferentialTest(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.rabbitmq = cls.enterClassContext(RabbitMq(1))
        cls.subject = cls.rabbitmq if AGAINST_RABBITMQ else cls.enterClassContext(Brokers(3))

    def compare(self, scenario, seeds=SEEDS):
        for seed in seeds:
            with self.subTest(seed=seed):
                expected = steps(scenario, self.rabbitmq, seed)
                difference = first_difference(expected, steps(scenario, self.subject, seed))
                if difference:
                    self.fail(difference)

    def compare_with_exceptions(self, scenario):
        expected = steps(scenario, self.rabbitmq, 1)
        actual = steps(scenario, self.subject, 1)
        if AGAINST_RABBITMQ:
            self.assertIsNone(first_difference(expected, actual))
        elif problems := differences.unexpected(scenario.__name__, expected, actual):
            self.fail("\n".join(problems))

    def test_routing_matches(self):
        self.compare(scenarios.routing)

    def test_declarations_match(self):
        self.compare(scenarios.declarations)

    def test_dead_letters_match(self):
        self.compare(scenarios.dead_letters)

    def test_properties_match(self):
        self.compare(scenarios.message_properties)

    def test_errors_match(self):
        self.compare(scenarios.errors, seeds=[1])

    def test_settlements_match(self):
        self.compare(scenarios.settlements)

    def test_copy_keys_of_dead_letters_match(self):
        self.compare(scenarios.copy_keys, seeds=[1])

    def test_ranges_of_queue_arguments_match(self):
        self.compare_with_exceptions(arguments.queue_ranges)

    def test_equivalence_of_queue_arguments_matches(self):
        self.compare_with_exceptions(arguments.queue_equivalence)

    def test_arguments_of_exchanges_and_bindings_match(self):
        self.compare_with_exceptions(arguments.exchange_ranges)

    def test_arguments_of_consumers_match(self):
        self.compare_with_exceptions(arguments.consumer_ranges)

    def test_line_breaks_in_names_match(self):
        self.compare(arguments.line_breaks, seeds=[1])

    def test_priorities_match(self):
        self.compare(arguments.priorities)

    def test_delivery_limits_match(self):
        self.compare(arguments.delivery_limits, seeds=[1])

    def test_unlisted_and_obsolete_differences_are_detected(self):
        accepted = [Step("client 0: consumer classic x-priority = 1", "accepted")]
        rejected = [Step(accepted[0].operation, Failure("channel", 406, 60, 20))]
        problems = differences.unexpected("consumer_ranges", accepted, rejected)
        self.assertIn("x-priority", problems[0])
        self.assertIn("no step differs", problems[1])

    def test_lost_unbind_is_detected(self):
        expected = steps(scenarios.routing, self.rabbitmq, 1)
        self.assertIsNotNone(first_difference(expected, steps(scenarios.routing, self.rabbitmq, 1, LosesUnbinds)))
