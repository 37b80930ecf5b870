"""The analysis of the benchmark, on known-bad histories."""

import math
import unittest

from .history import Attempt, History


def successes(since: int, until: int) -> list[Attempt]:
    return [Attempt(half / 2, half / 2 + 0.25) for half in range(2 * since, 2 * until)]


class HistoryTest(unittest.TestCase):
    def test_steady_client_has_no_outage(self) -> None:
        history = History(successes(0, 10), 0, 10)
        self.assertEqual(history.longest_pause(), 0.25)
        self.assertEqual(history.recovery_seconds(4), 0)

    def test_pause_includes_retries(self) -> None:
        attempts = [*successes(0, 1), Attempt(1, 2, "refused"), Attempt(2, 3, "refused"), *successes(3, 5)]
        self.assertEqual(History(attempts, 0, 5).longest_pause(), 2.25)

    def test_client_that_hangs_without_error_never_recovers(self) -> None:
        for attempts in ([], successes(0, 2)):
            history = History(attempts, 0, 20)
            self.assertGreater(history.longest_pause(), 18)
            self.assertEqual(history.recovery_seconds(4), math.inf)
            self.assertEqual(history.open_loop_recovery_seconds(4), math.inf)

    def test_second_outage_postpones_recovery(self) -> None:
        attempts = [Attempt(0, 2), *successes(2, 10), Attempt(10, 17), *successes(17, 22)]
        self.assertEqual(History(attempts, 0, 22).recovery_seconds(4), 17)
        self.assertEqual(History(attempts, 0, 22).recovery_seconds(6), math.inf)

    def test_only_errors_at_stopped_node_are_excused(self) -> None:
        attempts = [Attempt(0, 1, "closed", node) for node in ("stopped", "other", None)]
        self.assertEqual(History(attempts, 0, 1).failures_beside("stopped"), attempts[1:])

    def test_successes_between_failed_requests_are_no_recovery(self) -> None:
        attempts = [*successes(0, 15), *(Attempt(second, second + 2, "timeout") for second in range(10))]
        self.assertEqual(History(attempts, 0, 15).open_loop_recovery_seconds(4), 9.75)
