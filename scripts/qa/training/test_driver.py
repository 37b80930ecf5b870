"""Tests the rotation of sessions."""

import unittest

from .cluster import TrainingError
from .driver import expect, interleave, next_turn


class InterleaveTest(unittest.TestCase):
    def test_all_sessions_send_before_first_one_reads(self) -> None:
        events = []

        async def session(name: str, requests: int) -> None:
            for _ in range(requests):
                events.append(f"{name} sends")
                await next_turn()
                events.append(f"{name} reads")

        interleave([session("a", 2), session("b", 1)])
        self.assertEqual(events, ["a sends", "b sends", "a reads", "a sends", "b reads", "a reads"])

    def test_failed_check_ends_all_sessions(self) -> None:
        async def endless() -> None:
            while True:
                await next_turn()

        async def failing() -> None:
            await next_turn()
            expect("the status", 503, 200)

        with self.assertRaisesRegex(TrainingError, "the status is 503, expected 200"):
            interleave([endless(), failing()])
