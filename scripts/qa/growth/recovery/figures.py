"""Prints each figure of a drill as soon as it is known."""

import time
from collections.abc import Iterator
from contextlib import contextmanager

from qa.growth.run import FAULTS, Run


def report(run: Run, work: str, figure: str, *, passes: bool = True) -> None:
    print(f"  {work}: {figure}{'' if passes else ' (failed)'}", flush=True)
    if not passes:
        run.failures.append(f"{work}: {figure}")


@contextmanager
def timed(run: Run, work: str, max_seconds: float = float("inf")) -> Iterator[None]:
    started = time.monotonic()
    yield
    seconds = time.monotonic() - started
    report(run, work, f"{seconds:.1f} s", passes=seconds <= max_seconds)


@contextmanager
def independent_step(run: Run, work: str) -> Iterator[None]:
    """Reports a fault and continues, so that the later steps can use the same cluster."""
    try:
        yield
    except FAULTS as error:
        report(run, work, str(error), passes=False)
