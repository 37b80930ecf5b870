"""Runs the `sh` blocks of the manual as an administrator types them."""

import re
from pathlib import Path

from qa import ROOT

from .hosts import run


def blocks(page: str, heading: str) -> list[str]:
    """Returns the blocks between a heading and the next one."""
    text = (ROOT / "docs/operations" / page).read_text()
    section = text.partition(f"# {heading}\n")[2].partition("\n##")[0]
    found = re.findall(r"^```sh\n(.*?)^```", section, re.M | re.S)
    assert found, f"{page} has no commands under {heading}"
    return found


def count_commands(script: str) -> int:
    """A command in a loop counts once."""
    commands = re.split(r"[\n;|&]", script.replace("\\\n", ""))
    return sum(not re.fullmatch(r"for .*|do|done|", command.strip()) for command in commands)


def shell(script: str) -> str:
    """Runs commands with the variables that earlier commands exported, and returns all their output."""
    Path("exported").touch()
    return run("bash", "-eo", "pipefail", "-c", f"exec 2>&1; . ./exported\n{script}\nexport -p >exported")
