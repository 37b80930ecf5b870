"""Checks the numbers that a reader has received against the guarantee of its protocol."""

from collections import Counter
from collections.abc import Container, Sequence
from enum import Enum, auto
from itertools import accumulate

MAX_REPORTED = 10


class Guarantee(Enum):
    AT_LEAST_ONCE = auto()
    AT_LEAST_ONCE_IN_ORDER = auto()
    """A number may be delivered again, but the first deliveries are in order."""
    EXACTLY_ONCE_IN_ORDER = auto()


def find_violations(
    received: Sequence[int], count: int, guarantee: Guarantee, redelivered: Container[int] = ()
) -> list[str]:
    """The writer has sent the numbers below `count`, each after the acknowledgement of the previous one.

    The numbers in `redelivered` may arrive late, because the reader has missed their first delivery.
    """
    deliveries = Counter(received)
    first_deliveries = list(deliveries)
    anomalies = {
        "lost": [number for number in range(count) if number not in deliveries],
        "never written": [number for number in deliveries if number not in range(count)],
    }
    if guarantee is not Guarantee.AT_LEAST_ONCE:
        pairs = zip(first_deliveries, accumulate(first_deliveries, max), strict=True)
        late = [number for number, highest in pairs if number < highest]
        anomalies["out of order"] = [number for number in late if number not in redelivered]
    if guarantee is Guarantee.EXACTLY_ONCE_IN_ORDER:
        anomalies["duplicated"] = [number for number, times in deliveries.items() if times > 1]
    return [f"{anomaly}: {numbers[:MAX_REPORTED]}" for anomaly, numbers in anomalies.items() if numbers]
