"""The soak run's check that each client of a library advances while a majority of the nodes is healthy."""

from collections.abc import Callable, Mapping

from qa.servers import wait_until

WAIT_SECONDS = 180
MIN_OPERATIONS = 3
"""The first operations that a client completes may have been in flight when the fault began."""

Counters = Mapping[str, int]
"""The completed operations of each client."""


def stalled_clients(before: Counters, after: Counters) -> list[str]:
    return [client for client, count in before.items() if after.get(client, 0) < count + MIN_OPERATIONS]


def require_progress(read_counters: Callable[[], Counters], seconds: float = WAIT_SECONDS) -> str:
    """Waits until every client has advanced, and returns a summary."""
    before = dict(read_counters())
    if not before:
        raise AssertionError("there is no client to check")
    try:
        wait_until("the clients advance", lambda: not stalled_clients(before, read_counters()), seconds)
    except TimeoutError:
        stalled = ", ".join(stalled_clients(before, read_counters()))
        raise AssertionError(f"no progress for {seconds} s beside a healthy majority: {stalled}") from None
    return f"{len(before)} clients"
