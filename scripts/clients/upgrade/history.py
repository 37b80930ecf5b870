"""Checks the numbers that a reader has received against the guarantee of its protocol."""

from collections import Counter
from collections.abc import Sequence
from enum import Enum, auto

MAX_REPORTED = 10


class Guarantee(Enum):
    AT_LEAST_ONCE = auto()
    AT_LEAST_ONCE_IN_ORDER = auto()
    """A number may be delivered again, but the first deliveries are in order."""
    EXACTLY_ONCE_IN_ORDER = auto()


def find_violations(received: Sequence[int], count: int, guarantee: Guarantee) -> list[str]:
    """The writer has sent the numbers below `count`, each after the acknowledgement of the previous one."""
    deliveries = Counter(received)
    first_deliveries = list(deliveries)
    anomalies = {
        "lost": [number for number in range(count) if number not in deliveries],
        "never written": [number for number in deliveries if number not in range(count)],
    }
    if guarantee is not Guarantee.AT_LEAST_ONCE:
        pairs = zip(first_deliveries, first_deliveries[1:], strict=False)
        anomalies["out of order"] = [later for earlier, later in pairs if later < earlier]
    if guarantee is Guarantee.EXACTLY_ONCE_IN_ORDER:
        anomalies["duplicated"] = [number for number, times in deliveries.items() if times > 1]
    return [f"{anomaly}: {numbers[:MAX_REPORTED]}" for anomaly, numbers in anomalies.items() if numbers]
