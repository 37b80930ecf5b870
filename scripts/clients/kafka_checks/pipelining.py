"""Runs `java/PipeliningProducers.java` in the soak run, and checks its records."""

import subprocess
import threading
from dataclasses import dataclass
from typing import IO, cast

from .cluster import JAVA, SOURCES

TOPIC = "Soak.Pipelined"
CONNECTION_TOPIC = "Soak.Connections"
NO_OFFSET = -1


@dataclass(frozen=True)
class Acknowledgement:
    partition: int
    offset: int
    value: bytes


class PipeliningProducers:
    def __init__(self, addresses: str, token: str) -> None:
        program = [*JAVA, "-XX:+UseSerialGC", "-Xmx256m", str(SOURCES / "java/PipeliningProducers.java")]
        # The program exits when its standard input closes.
        self.process = subprocess.Popen(
            [*program, addresses, token, TOPIC, CONNECTION_TOPIC], stdin=subprocess.PIPE, stdout=subprocess.PIPE
        )
        self.acknowledged: list[Acknowledgement] = []
        self.failures: list[str] = []
        self.has_reported = threading.Event()
        self.is_suspended = threading.Event()
        threading.Thread(target=self.read_reports, daemon=True).start()

    def read_reports(self) -> None:
        for line in cast(IO[bytes], self.process.stdout):
            match line.split():
                case [b"stored", partition, offset, value]:
                    self.acknowledged.append(Acknowledgement(int(partition), int(offset), value))
                case [b"suspended"]:
                    self.is_suspended.set()
                case _:
                    self.failures.append(f"a Java producer {line.decode().strip()}")
            self.has_reported.set()

    def command(self, line: bytes) -> None:
        commands = cast(IO[bytes], self.process.stdin)
        commands.write(line + b"\n")
        commands.flush()

    def await_first_report(self, seconds: float) -> None:
        if not self.has_reported.wait(seconds):
            raise TimeoutError("the first Java producer has not finished")

    def suspend(self, seconds: float) -> None:
        self.command(b"suspend")
        if not self.is_suspended.wait(seconds):
            # The program no longer reads its standard input, so it would outlive the run.
            self.process.kill()
            raise TimeoutError("a Java producer has unacknowledged records")

    def resume(self) -> None:
        self.is_suspended.clear()
        self.command(b"resume")

    def errors(self, stored: list[dict[int, bytes | None]]) -> list[str]:
        """Compares the acknowledgements with the value at each offset of each partition."""
        errors = list(self.failures)
        for record in self.acknowledged:
            log = stored[record.partition]
            # DUPLICATE_SEQUENCE_NUMBER acknowledges a late retry without an offset.
            candidates = log.values() if record.offset == NO_OFFSET else [log.get(record.offset)]
            if record.value not in candidates:
                errors.append(f"{record} is not in the log")
        for partition, values in enumerate(stored):
            next_numbers: dict[bytes, int] = {}
            for offset, value in values.items():
                producer, _, number = (value or b"").partition(b":")
                if int(number) != next_numbers.get(producer, 0):
                    errors.append(f"offset {offset} of partition {partition} has {value!r}, which is out of order")
                next_numbers[producer] = int(number) + 1
        return errors
