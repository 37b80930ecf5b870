"""Fails if the machine code of a program exceeds its budget. The build time grows with that code."""

import argparse
import math
import sys
import tomllib
from pathlib import Path

from qa.code_size import elf
from qa.instructions.budgets import HEADROOM, compare

PROGRAMS = ("quartet", *(f"quartet-{name}" for name in ("backup", "broker", "coordinator", "gateway", "replica")))
# Another compiler or architecture generates a different amount of code from the same source.
OTHER_TOOLCHAIN_HEADROOM = 1.25
HEADER = """\
# Budgets of `scripts/code-size`: KiB of machine code in each program.
# `scripts/code-size --update` rewrites this file with the measured sizes plus 5%.
"""


def save(file: Path, toolchain: str, sizes: dict[str, int]) -> None:
    budgets = "".join(f"{name} = {math.ceil(kib * HEADROOM):_}\n" for name, kib in sizes.items())
    file.write_text(f'{HEADER}\ntoolchain = "{toolchain}"\n\n[kib]\n{budgets}', encoding="utf-8")


def check(file: Path, toolchain: str, sizes: dict[str, int]) -> int:
    """Prints the table, and returns the exit status."""
    document = tomllib.loads(file.read_text(encoding="utf-8-sig"))
    budgets: dict[str, int] = document["kib"]
    if document["toolchain"] != toolchain:
        print(f"The budgets are for {document['toolchain']}. These programs are from {toolchain}, and get 25% more.")
        budgets = {name: math.ceil(kib * OTHER_TOOLCHAIN_HEADROOM) for name, kib in budgets.items()}
    status = 0
    print(f"{'Program':<22}{'KiB':>8}{'Budget':>8}  Result")
    for name, kib in sizes.items():
        budget = budgets.get(name)
        verdict = compare(kib, budget)
        print(f"{name:<22}{kib:>8,}{budget or 0:>8,}  {verdict.value}")
        if verdict.fails:
            status = 1
    if status:
        print("\nerror: reduce the code as CONTRIBUTING.md describes under 'Code size', or run with --update")
    return status


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/code-size", description=__doc__)
    parser.add_argument("profile", help=argparse.SUPPRESS)
    parser.add_argument("directory", type=Path, help=argparse.SUPPRESS)
    parser.add_argument("--update", action="store_true", help="set the budgets to the sizes plus 5%%")
    parser.add_argument("--budgets", type=Path, metavar="FILE", help="use this file instead of the committed one")
    arguments = parser.parse_args()
    file = arguments.budgets or Path(__file__).with_name(f"{arguments.profile}.toml")
    try:
        programs = {name: elf.read(arguments.directory / name) for name in PROGRAMS}
        toolchain = " and ".join(sorted({program.toolchain for program in programs.values()}))
        sizes = {name: program.code_bytes // 1024 for name, program in programs.items()}
        if arguments.update:
            save(file, toolchain, sizes)
        return check(file, toolchain, sizes)
    except (OSError, ValueError) as error:
        print(f"error: {error}", file=sys.stderr)
        return 2


if __name__ == "__main__":
    sys.exit(main())
