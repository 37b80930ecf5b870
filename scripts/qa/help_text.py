"""Walks the command tree of a program through its `--help` output."""

import re
import subprocess
from collections.abc import Iterator

from qa.servers import environment


def help_of(command: list[str]) -> str | None:
    """Returns the help of a command, or None if the program does not have that command."""
    result = subprocess.run([*command, "--help"], env=environment(), capture_output=True, text=True, check=False)
    return result.stdout if result.returncode == 0 else None


def subcommands(text: str) -> list[str]:
    """Returns the commands under `Commands:`, or under headings such as `Gateway commands:`."""
    sections = re.findall(r"^(?:Commands|[\w -]+ commands):\n(.*?)(?:\n\n|\Z)", text, re.MULTILINE | re.DOTALL)
    names = re.findall(r"^  (\S+)", "\n".join(sections), re.MULTILINE)
    return [name for name in names if name != "help"]


def flags(text: str) -> list[str]:
    """Returns the short and long flags that a help text lists, visible aliases included."""
    listed = re.findall(r"^ {2,6}(?:(-\w), )?(--[\w-]+)", text, re.MULTILINE)
    aliases = re.findall(r"--[\w-]+", " ".join(re.findall(r"\[alias(?:es)?: [^\]]*", text)))
    return [flag for pair in listed for flag in pair if flag] + aliases


def walk(command: list[str]) -> Iterator[tuple[list[str], str]]:
    """Yields a command and each command below it, with its help."""
    text = help_of(command)
    if text is None:
        raise RuntimeError(f"`{' '.join(command)} --help` failed")
    yield command, text
    for name in subcommands(text):
        yield from walk([*command, name])


def all_commands(programs: list[str]) -> dict[str, str]:
    """Maps each command of the programs to its help."""
    return {" ".join(command): text for program in programs for command, text in walk([program])}
