"""The progress check of the soak run, on known-bad histories."""

import itertools
import unittest

from qa.progress import require_progress, stalled_clients


class ProgressTest(unittest.TestCase):
    def test_advancing_clients_pass(self) -> None:
        counts = itertools.count()
        self.assertEqual(require_progress(lambda: {"producer": next(counts), "consumer": next(counts)}), "2 clients")

    def test_busy_client_does_not_hide_stalled_one(self) -> None:
        counts = itertools.count(step=100)
        with self.assertRaisesRegex(AssertionError, "healthy majority: captured$"):
            require_progress(lambda: {"busy": next(counts), "captured": 500}, seconds=0)

    def test_operation_in_flight_is_no_progress(self) -> None:
        self.assertEqual(stalled_clients({"producer": 7}, {"producer": 8}), ["producer"])

    def test_vanished_client_is_stalled(self) -> None:
        self.assertEqual(stalled_clients({"producer": 0}, {}), ["producer"])

    def test_run_without_clients_fails(self) -> None:
        with self.assertRaisesRegex(AssertionError, "no client"):
            require_progress(dict)
