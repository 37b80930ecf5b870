"""The attempts of a client, and the pauses and recovery times in them. Times are those of the monotonic clock."""

import math
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

OUTAGE_SECONDS = 2
"""The shortest wait of a client that counts as an outage. A busy machine causes shorter ones."""
MAX_ERROR_CHARACTERS = 240


@dataclass(frozen=True)
class Attempt:
    started: float
    ended: float
    error: str | None = None
    node: str | None = None
    """The node to which the client was connected, or None if it uses all nodes."""


def describe_error(error: Exception) -> str:
    return " ".join(f"{type(error).__name__}: {str(error) or repr(error)}".split())[:MAX_ERROR_CHARACTERS]


def format_seconds(seconds: float) -> str:
    return f"{seconds:.2f} s" if math.isfinite(seconds) else "no recovery"


@dataclass(frozen=True)
class History:
    """The attempts of one client that have ended between `since` and `until`."""

    attempts: Sequence[Attempt]
    since: float
    until: float

    def failures(self) -> list[Attempt]:
        return [attempt for attempt in self.attempts if attempt.error is not None]

    def failures_beside(self, node: str) -> list[Attempt]:
        return [attempt for attempt in self.failures() if attempt.node != node]

    def waits(self) -> Iterator[tuple[float, float]]:
        """Yields the start and the end of each operation with its retries. The last one is unfinished."""
        first_started = None
        last_success = self.since
        for attempt in self.attempts:
            if first_started is None:
                first_started = max(attempt.started, self.since)
            if attempt.error is None:
                yield first_started, attempt.ended
                first_started = None
                last_success = attempt.ended
        yield last_success, self.until

    def longest_pause(self) -> float:
        return max(end - start for start, end in self.waits())

    def recovery_seconds(self, steady_seconds: float) -> float:
        """Returns the time until the end of the last outage, or infinity unless `steady_seconds` have followed it."""
        recovered = max((end for start, end in self.waits() if end - start > OUTAGE_SECONDS), default=self.since)
        return recovered - self.since if self.until - recovered >= steady_seconds else math.inf

    def open_loop_recovery_seconds(self, steady_seconds: float) -> float:
        """Returns the time until the first success of a request that started after the last failed one.

        It is infinite unless requests have then succeeded for `steady_seconds`.
        """
        last_failure = max([self.since, *(attempt.started for attempt in self.failures())])
        successes = [attempt.ended for attempt in self.attempts if attempt.started > last_failure]
        if not successes or max(successes) - min(successes) < steady_seconds:
            return math.inf
        return min(successes) - self.since

    def describe_failures(self, failures: Sequence[Attempt]) -> str:
        if not failures:
            return "no errors"
        first = failures[0]
        place = f" at {first.node}" if first.node else ""
        return f"{len(failures)} errors, the first after {first.ended - self.since:.2f} s{place}: {first.error}"
