"""Parses the runnable examples of a Markdown page. CONTRIBUTING.md describes the format."""

import re
from dataclasses import dataclass, field
from pathlib import Path

from qa.examples.links import anchor

DIRECTIVE = re.compile(r"<!-- (run|until|varies|include|instead|excerpt): (.+) -->")
HEREDOC = re.compile(r"<<-?\s*['\"]?(\w+)['\"]?")


@dataclass
class Example:
    """One shell command and the output that the page shows for it."""

    command: str
    line: int
    """Number of the command's first line, starting at 1."""
    expected: list[str] = field(default_factory=list)
    output_start: int = 0
    """Index of the first output line in the page."""
    hidden: bool = False
    """A `run` or `until` directive: it must succeed, and its output is ignored."""
    retried: bool = False
    """An `until` directive: it runs again until it succeeds."""


@dataclass
class Page:
    path: Path
    lines: list[str]
    examples: list[Example] = field(default_factory=list)
    varying: list[str] = field(default_factory=list)
    """JSON fields and headers whose values differ between runs."""
    excerpts: list[tuple[Path, str]] = field(default_factory=list)
    """Code blocks, each with the file that it quotes."""


def parse(path: Path, literal: bool = False) -> Page:
    """With `literal`, `instead` directives are ignored, and the blocks that they replace run."""
    page = Page(path, path.read_text(encoding="utf-8").splitlines())
    index = 0
    while index < len(page.lines):
        line = page.lines[index]
        index += 1
        if fence := re.match(r"(`{3,})(\w*)", line):
            end = page.lines.index(fence[1], index)
            if fence[2] == "console":
                page.examples += parse_session(page, index, end)
            index = end + 1
        elif directive := DIRECTIVE.fullmatch(line):
            kind, argument = directive.groups()
            if kind == "varies":
                page.varying += argument.replace(",", " ").split()
            elif kind == "excerpt":
                start, end = next_block(page.lines, index)
                page.excerpts.append((path.parent / argument, "\n".join(page.lines[start:end])))
            elif kind == "instead":
                if not literal:
                    page.examples.append(Example(argument, index, hidden=True))
                    index = next_block(page.lines, index)[1] + 1
            elif kind == "include":
                page.examples += [Example(command, index, hidden=True) for command in included(path.parent, argument)]
            else:
                page.examples.append(Example(argument, index, hidden=True, retried=kind == "until"))
    return page


def next_block(lines: list[str], index: int) -> tuple[int, int]:
    """Returns the range of the lines in the first code block after `index`."""
    start = next(number for number in range(index, len(lines)) if lines[number].startswith("```")) + 1
    return start, lines.index("```", start)


def included(directory: Path, link: str) -> list[str]:
    """Returns the commands of the first `console` block under the heading that a link `PAGE#ANCHOR` names."""
    file, _, name = link.partition("#")
    path = directory / file
    page = Page(path, path.read_text(encoding="utf-8").splitlines())
    for index, line in enumerate(page.lines):
        if (heading := re.match(r"#+ (.+)", line)) and anchor(heading[1]) == name:
            start = page.lines.index("```console", index) + 1
            return [example.command for example in parse_session(page, start, page.lines.index("```", start))]
    raise ValueError(f"cannot include {link}: {path} has no such heading")


def parse_session(page: Page, index: int, end: int) -> list[Example]:
    """Splits the lines of one `console` block into commands and their output."""
    examples: list[Example] = []
    while index < end:
        if page.lines[index].startswith("$ "):
            first = index
            index = command_end(page.lines, first, end)
            command = "\n".join(page.lines[first:index])[2:]
            examples.append(Example(command, first + 1, output_start=index))
        elif examples:
            examples[-1].expected.append(page.lines[index])
            index += 1
        else:
            raise ValueError(f"{page.path}:{index + 1}: a console block must start with `$ `")
    return examples


def command_end(lines: list[str], first: int, end: int) -> int:
    """Returns the index after a command, following backslashes, open quotes and a here-document."""
    index = first + 1
    while index < end and is_incomplete("\n".join(lines[first:index])):
        index += 1
    if heredoc := HEREDOC.search("\n".join(lines[first:index]).replace("<<<", "")):
        index = lines.index(heredoc[1], index, end) + 1
    return index


def is_incomplete(command: str) -> bool:
    unquoted = re.sub(r"""'[^']*'|"(?:[^"\\]|\\.)*"|\s#.*""", "", command)
    return unquoted.rstrip().endswith(("\\", "|", "&&")) or "'" in unquoted or '"' in unquoted
