"""The runs of numbered jobs, which one producer has added in order, and the check that none is lost."""

from dataclasses import dataclass

NO_REPLY = -1
"""In place of a job's number: a `BRPOP` was sent, and its connection broke before the reply."""


@dataclass
class UnansweredFetch:
    """The queue is FIFO, so this fetch can only have removed a job between its thread's previous and next one."""

    previous_job: int
    next_job: int


class JobHistory:
    def __init__(self, jobs: int) -> None:
        self.has_run = bytearray(jobs)
        self.first_run_ms: list[int] = []
        self.repeated_runs = 0
        self.unanswered: list[UnansweredFetch] = []
        self.last_job_by_thread: dict[int, int] = {}
        self.open_fetches_by_thread: dict[int, list[UnansweredFetch]] = {}

    def record(self, time_ms: int, thread: int, number: int) -> None:
        if number == NO_REPLY:
            fetch = UnansweredFetch(self.last_job_by_thread.get(thread, -1), len(self.has_run))
            self.unanswered.append(fetch)
            self.open_fetches_by_thread.setdefault(thread, []).append(fetch)
            return
        self.last_job_by_thread[thread] = number
        for fetch in self.open_fetches_by_thread.pop(thread, ()):
            fetch.next_job = number
        if self.has_run[number]:
            self.repeated_runs += 1
        else:
            self.has_run[number] = True
            self.first_run_ms.append(time_ms)

    def missing(self) -> list[int]:
        return [number for number, has_run in enumerate(self.has_run) if not has_run]

    def check(self) -> None:
        """Fails unless each job has run, or has an unanswered fetch of its own that can have removed it."""
        fetches = sorted(self.unanswered, key=lambda fetch: fetch.next_job)
        lost = []
        for number in self.missing():
            candidates = [fetch for fetch in fetches if fetch.previous_job < number < fetch.next_job]
            if candidates:
                fetches.remove(candidates[0])
            else:
                lost.append(number)
        if lost:
            raise AssertionError(f"{len(lost)} acknowledged jobs are lost, starting with {lost[:20]}")
