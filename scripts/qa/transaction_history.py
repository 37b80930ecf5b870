"""Checks a log of Kafka transactions for atomicity and exactly-once delivery."""

from dataclasses import dataclass
from enum import Enum, auto

PARTITIONS = 3

Log = list[dict[int, bytes | None]]
"""For each partition, the value at each offset, in the order of the offsets."""


class Outcome(Enum):
    COMMITTED = auto()
    ABORTED = auto()
    UNKNOWN = auto()


def value_of(producer: str, number: int) -> bytes:
    """Returns the value that a transaction writes to each partition."""
    return f"{producer}:{number}".encode()


@dataclass
class History:
    producer: str
    outcomes: list[Outcome]
    """The outcome of each transaction, as the producer knows it."""

    def errors(self, log: Log) -> list[str]:
        """Compares the outcomes with the records that a `read_committed` consumer has received."""
        partitions = [self.numbers_in(partition) for partition in log]
        errors = []
        for index, numbers in enumerate(partitions):
            if numbers != sorted(set(numbers)):
                errors.append(f"partition {index} has duplicated or reordered a record of {self.producer}")
        visible = [set(numbers) for numbers in partitions]
        for number, outcome in enumerate(self.outcomes):
            count = sum(number in numbers for numbers in visible)
            allowed = {Outcome.COMMITTED: [len(log)], Outcome.ABORTED: [0], Outcome.UNKNOWN: [0, len(log)]}
            if count not in allowed[outcome]:
                errors.append(f"transaction {number} of {self.producer} ({outcome.name}) is in {count} partitions")
        return errors

    def numbers_in(self, partition: dict[int, bytes | None]) -> list[int]:
        numbers = []
        for value in partition.values():
            producer, _, number = (value or b"").decode().partition(":")
            if producer == self.producer:
                numbers.append(int(number))
        return numbers
