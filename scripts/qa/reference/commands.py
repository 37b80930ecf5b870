"""The command reference."""

import re

from qa import SERVICES, help_text
from qa.reference import markdown

INTRODUCTION = """
`quartet` is the command-line client; the other four programs are the services. This page contains the `--help` text of
every command. The options of a program are listed once, although its subcommands accept them too.
"""
SECTION = re.compile(r"^([A-Z][\w ]*):\n((?:(?:  .*)?\n)*)", re.MULTILINE)
# An argument or option starts in one of the first columns; its description is indented further.
ENTRY = re.compile(r"^ {2,6}([-<\[]\S*(?: \S+)*)((?:.*\n)(?:(?: {7,}.*)?\n)*)", re.MULTILINE)


def one_line(description: str) -> str:
    """Joins the paragraphs and the list of possible values of a description."""
    description = re.sub(r"(?<![.:])\n\n +(?=[A-Z])", ". ", description.strip())
    description = re.sub(r"- ([\w-]+): +(.*)", r"`\1` (\2)", description)
    return re.sub(r"(\[env: \w+)=\]", r"\1]", " ".join(description.split()))


def describe(text: str, inherited: list[str]) -> str:
    """Converts a help text to Markdown, without the options in `inherited`."""
    about, _, rest = text.partition("Usage: ")
    usage, _, rest = rest.partition("\n\n")
    rows = []
    for section in SECTION.finditer(rest):
        entries = ENTRY.findall(section[2])
        rows += [
            (f"`{name}`", one_line(description))
            for name, description in entries
            if not set(re.findall(r"--[\w-]+", name)) & set(inherited)
        ]
        if entries or section[1] == "Commands":
            rest = rest.replace(section[0], "")
    usage = "\n".join(line.strip() for line in usage.splitlines())
    parts = [markdown.escape_text(about.strip()), f"```text\n{usage}\n```"]
    if rows:
        parts.append(markdown.table(("Argument", "Description"), rows).strip())
    if rest.strip():
        parts.append(f"```text\n{rest.strip()}\n```")
    return "\n\n".join(parts)


def page() -> str:
    programs = ["quartet", *(f"quartet-{service}" for service in SERVICES)]
    commands = help_text.all_commands(programs)
    text = markdown.header("Commands", "the programs' help", INTRODUCTION)
    for command in sorted(commands, key=lambda name: programs.index(name.split()[0])):
        program, *words = command.split()
        inherited = ["--help", "--version"]
        if words and words != ["restore"]:
            inherited += help_text.flags(commands[program])
        level = "#" * (2 + min(len(words), 2))
        text += f"\n{level} `{command}`\n\n{describe(commands[command], inherited)}\n"
    return text
