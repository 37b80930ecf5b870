"""The budget file, and the comparison of a count with its budget."""

import math
import tomllib
from dataclasses import dataclass
from enum import Enum
from pathlib import Path

COMMITTED_FILE = Path(__file__).with_name("budgets.toml")
HEADROOM = 1.05
LOOSE_RATIO = 1.10
HEADER = """\
# Budgets of `scripts/instructions`: user-space instructions per request of a `release` build.
# `scripts/instructions --update` rewrites this file with the measured counts plus 5%.
"""


@dataclass(frozen=True)
class Toolchain:
    architecture: str
    compiler: str

    def __str__(self) -> str:
        return f"{self.compiler} on {self.architecture}"


@dataclass
class Budgets:
    toolchain: Toolchain
    instructions: dict[str, int]

    @classmethod
    def load(cls, file: Path) -> Budgets:
        try:
            document = tomllib.loads(file.read_text(encoding="utf-8-sig"))
            budgets = cls(Toolchain(document["architecture"], document["compiler"]), dict(document["instructions"]))
        except KeyError as error:
            raise ValueError(f"{file} lacks the key {error}") from error
        except (OSError, TypeError, ValueError) as error:
            raise ValueError(f"cannot read the budgets in {file}: {error}") from error
        for name, budget in budgets.instructions.items():
            if type(budget) is not int or budget <= 0:
                raise ValueError(f"the budget of {name} in {file} must be a positive integer, not {budget!r}")
        return budgets

    def save(self, file: Path) -> None:
        file.write_text(
            f"{HEADER}\n# Counts are comparable only for the same architecture and compiler.\n"
            f'architecture = "{self.toolchain.architecture}"\ncompiler = "{self.toolchain.compiler}"\n\n'
            "[instructions]\n" + "".join(f"{name} = {budget:_}\n" for name, budget in self.instructions.items())
        )

    def updated(self, toolchain: Toolchain, counts: dict[str, int]) -> Budgets:
        """Keeps the budgets of paths that were not counted, unless they belong to another toolchain."""
        kept = self.instructions if toolchain == self.toolchain else {}
        return Budgets(toolchain, kept | {name: with_headroom(count) for name, count in counts.items()})


def with_headroom(count: int) -> int:
    return math.ceil(count * HEADROOM / 100) * 100


class Verdict(Enum):
    WITHIN = "ok"
    LOOSE = "ok, but the budget is more than 10% too loose"
    EXCEEDED = "OVER BUDGET"
    MISSING = "NO BUDGET"

    @property
    def fails(self) -> bool:
        return self in (Verdict.EXCEEDED, Verdict.MISSING)


def compare(count: int, budget: int | None) -> Verdict:
    if budget is None:
        return Verdict.MISSING
    if count > budget:
        return Verdict.EXCEEDED
    return Verdict.LOOSE if budget > count * LOOSE_RATIO else Verdict.WITHIN
