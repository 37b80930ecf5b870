"""Sidekiq and BullMQ through a kill of the primary, and their check against known-bad histories."""

import unittest

from .job_history import NO_REPLY, JobHistory
from .job_queues import BULLMQ, SIDEKIQ, report


def check_five_jobs(*threads: list[int]) -> None:
    history = JobHistory(5)
    for thread, numbers in enumerate(threads):
        for number in numbers:
            history.record(0, thread, number)
    history.check()


class Checks(unittest.TestCase):
    def test_unanswered_fetch_explains_one_job_between_its_neighbors(self) -> None:
        check_five_jobs([0, NO_REPLY, 3], [1, 4])
        check_five_jobs([NO_REPLY], [0, NO_REPLY, 2, 3])

    def test_other_missing_jobs_are_lost(self) -> None:
        for numbers in [[0, 1, 1, 3, 4], [0, NO_REPLY, 3, 4], [0, NO_REPLY, 1, 2, 4], [0, 2, 3, NO_REPLY, 4]]:
            self.assertRaisesRegex(AssertionError, "1 acknowledged jobs are lost", check_five_jobs, numbers)


class Failover(unittest.TestCase):
    def test_sidekiq_loses_only_jobs_of_unanswered_fetches(self) -> None:
        report(SIDEKIQ, 20_000)

    def test_bullmq_runs_every_job(self) -> None:
        report(BULLMQ, 4000)
