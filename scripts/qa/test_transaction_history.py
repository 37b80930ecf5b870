import unittest

from qa.transaction_history import History, Outcome, value_of

HISTORY = History("p", [Outcome.COMMITTED, Outcome.ABORTED, Outcome.UNKNOWN, Outcome.COMMITTED])


def errors(*partitions: list[int]) -> list[str]:
    return HISTORY.errors([dict(enumerate(value_of("p", number) for number in numbers)) for numbers in partitions])


class Checker(unittest.TestCase):
    def test_unknown_outcome_may_be_commit_or_abort(self) -> None:
        self.assertEqual(errors([0, 3], [0, 3]), [])
        self.assertEqual(errors([0, 2, 3], [0, 2, 3]), [])

    def test_lost_commit_is_reported(self) -> None:
        self.assertEqual(errors([3], [3]), ["transaction 0 of p (COMMITTED) is in 0 partitions"])

    def test_visible_abort_is_reported(self) -> None:
        self.assertEqual(errors([0, 1, 3], [0, 1, 3]), ["transaction 1 of p (ABORTED) is in 2 partitions"])

    def test_partial_transaction_is_reported(self) -> None:
        self.assertEqual(errors([0, 2, 3], [0, 3]), ["transaction 2 of p (UNKNOWN) is in 1 partitions"])

    def test_duplicate_and_reordering_are_reported(self) -> None:
        for numbers in ([0, 3, 3], [3, 0]):
            self.assertEqual(errors([0, 3], numbers), ["partition 1 has duplicated or reordered a record of p"])
