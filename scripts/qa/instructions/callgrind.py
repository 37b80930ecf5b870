"""Runs a program under Callgrind and parses the counts that it writes."""

import re
import subprocess
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field
from pathlib import Path

from qa.servers import TIMEOUT_SECONDS, environment

# Fixed, because Callgrind would otherwise simulate the caches of the host: bytes, associativity, line size.
CACHE_SIMULATION = ["--cache-sim=yes", "--I1=32768,8,64", "--D1=32768,8,64", "--LL=8388608,16,64"]
RECURSION_SUFFIX = re.compile(r"'\d+$")


@dataclass
class Callgrind:
    """A Callgrind run whose files are in `directory`. It counts nothing until `instrument` is called."""

    directory: Path
    simulate_cache: bool

    def launcher(self) -> list[str]:
        return [
            "valgrind",
            "--tool=callgrind",
            "--instr-atstart=no",
            f"--callgrind-out-file={self.directory}/callgrind.out",
            f"--vgdb-prefix={self.directory}/vgdb",
            *(CACHE_SIMULATION if self.simulate_cache else []),
        ]

    def instrument(self) -> None:
        self.send("instrumentation", "on")

    def zero(self) -> None:
        self.send("zero")

    def dump(self) -> Path:
        """Writes the counts of all threads since `zero`, and returns the file."""
        self.send("dump")
        return self.directory / "callgrind.out.1"

    def send(self, *words: str) -> None:
        command = ["vgdb", f"--vgdb-prefix={self.directory}/vgdb", *words]
        result = subprocess.run(command, capture_output=True, text=True, env=environment(), timeout=TIMEOUT_SECONDS)
        if result.returncode != 0:
            raise RuntimeError(f"cannot send `{' '.join(words)}` to Callgrind: {result.stderr.strip()}")


@dataclass
class Costs:
    """The counts of one event."""

    exclusive: Counter[str] = field(default_factory=Counter)
    """By function, without its callees."""
    inclusive: Counter[str] = field(default_factory=Counter)
    """By function, with its callees. A recursive function counts once."""

    @property
    def total(self) -> int:
        return self.exclusive.total()


def parse(lines: Iterable[str], event: str) -> Costs:
    """Reads the costs of `event`, such as `Ir`, from a file in the Callgrind format with line positions."""
    costs = Costs()
    names: dict[str, str] = {}
    function, column = "", 0
    recursive = after_call = False
    for line in lines:
        if line.startswith("events:"):
            column = line.split().index(event)
        elif line.startswith(("fn=", "cfn=")):
            # A name follows its id only at the first occurrence.
            key, _, value = line.rstrip("\n").partition("=")
            identifier, _, name = value.partition(" ")
            name = names.setdefault(identifier, name)
            if key == "fn":
                function = RECURSION_SUFFIX.sub("", name)
                recursive = function != name
        elif line.startswith("calls="):
            after_call = True
        elif line.startswith(tuple("0123456789+-*")):
            # Trailing zeros are omitted.
            fields = line.split()
            count = int(fields[column]) if column < len(fields) else 0
            if not after_call:
                costs.exclusive[function] += count
            if not recursive:
                costs.inclusive[function] += count
            after_call = False
    return costs
