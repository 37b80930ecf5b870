"""The command reference. It describes each argument, and each command that the services share, once."""

import re
from dataclasses import dataclass, field

from qa import SERVICES, help_text
from qa.reference import markdown

INTRODUCTION = """
`quartet` is the command-line client; the other four programs are the services. This page contains the `--help` text of
every command. The options of a program are listed once, although its subcommands accept them too. An argument such as
`<TOPIC>` is described again only where its meaning changes, and a note on all services appears under the first.
"""
SECTION = re.compile(r"^([A-Z][\w -]*):\n((?:(?:  .*)?\n)*)", re.MULTILINE)
# An argument or option starts in one of the first columns; its description is indented further.
ENTRY = re.compile(r"^ {2,6}([-<\[]\S*(?: \S+)*)((?:.*\n)(?:(?: {7,}.*)?\n)*)", re.MULTILINE)


@dataclass
class Help:
    """The parts of one command's help text."""

    about: str
    usages: list[str]
    arguments: list[tuple[str, str]]
    """The name and description of each argument and option."""
    epilogue: str


def one_line(description: str) -> str:
    """Joins the paragraphs and the list of possible values of a description."""
    description = re.sub(r"(?<![.:])\n\n +(?=[A-Z])", ". ", description.strip())
    description = re.sub(r"- ([\w-]+): +(.*)", r"`\1` (\2)", description)
    return re.sub(r"(\[env: \w+)=\]", r"\1]", " ".join(description.split()))


def parse(text: str, inherited: set[str]) -> Help:
    """Splits a help text, and omits the options in `inherited`."""
    about, _, rest = text.partition("Usage: ")
    usage, _, rest = rest.partition("\n\n")
    arguments = []
    for section in SECTION.finditer(rest):
        entries = ENTRY.findall(section[2])
        arguments += [
            (name, one_line(description))
            for name, description in entries
            if not set(re.findall(r"--[\w-]+", name)) & inherited
        ]
        if entries or section[1].lower().endswith("commands"):
            rest = rest.replace(section[0], "")
    usages = [re.sub(r" (\[OPTIONS\]|\[COMMAND\]|<COMMAND>$)", "", line.strip()) for line in usage.splitlines()]
    return Help(about.strip(), usages, arguments, rest.strip())


@dataclass
class Writer:
    """Converts help texts to Markdown, and refers back to what it has already written."""

    first_command: dict[tuple[str, str], str] = field(default_factory=dict)
    """The command under which each option is described."""
    meanings: dict[str, str] = field(default_factory=dict)
    """The latest description of each positional argument."""
    epilogues: set[str] = field(default_factory=set)
    """The paragraphs of the closing texts that have been written."""

    def arguments(self, command: str, arguments: list[tuple[str, str]]) -> str:
        items = []
        repeated: dict[str, list[str]] = {}
        for name, description in arguments:
            if not name.startswith("-"):
                if self.meanings.get(name) == description:
                    continue
                self.meanings[name] = description
            elif (first := self.first_command.setdefault((name, description), command)) != command:
                repeated.setdefault(first, []).append(f"`{name.partition(' <')[0]}`")
                continue
            items.append(f"- `{name}`: {markdown.escape_text(description)}")
        items += [f"- {', '.join(names)}: as for `{first}`" for first, names in repeated.items()]
        return "\n".join(items)

    def section(self, command: str, text: Help) -> str:
        depth = min(command.count(" "), 2)
        # The headings of the upper levels are link targets, so they have no arguments.
        heading = text.usages[0] if depth == 2 else command
        parts = [f"{'#' * (2 + depth)} `{heading}`", markdown.escape_text(text.about)]
        parts += [f"`{usage}`" for usage in text.usages if usage != heading]
        parts.append(self.arguments(command, text.arguments))
        if epilogue := "\n\n".join(part for part in text.epilogue.split("\n\n") if part not in self.epilogues):
            self.epilogues.update(epilogue.split("\n\n"))
            parts.append(f"```text\n{epilogue}\n```")
        return "\n" + "\n\n".join(filter(None, parts)) + "\n"


def page() -> str:
    text = markdown.header("Commands", "the programs' help", INTRODUCTION)
    writer = Writer()
    first_program: dict[str, str] = {}
    for program in ["quartet", *(f"quartet-{service}" for service in SERVICES)]:
        commands = help_text.all_commands([program])
        standard = {"--help", "--version"}
        text += writer.section(program, parse(commands[program], standard))
        inherited = standard | set(help_text.flags(commands.pop(program)))
        shared: dict[str, list[str]] = {}
        sections = ""
        for command, source in commands.items():
            name = command.removeprefix(f"{program} ")
            parsed = parse(source, standard if name == "restore" else inherited)
            first = first_program.setdefault(repr(parsed).replace(command, name), program)
            if first == program:
                sections += writer.section(command, parsed)
            else:
                shared.setdefault(first, []).append(f"`{name}`")
        for first, names in shared.items():
            text += f"\nIt shares these commands with `{first}`: {', '.join(names)}.\n"
        text += sections
    return text
