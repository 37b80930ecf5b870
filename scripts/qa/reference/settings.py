"""The configuration reference. A test of each service keeps its default file equal to the code."""

from collections.abc import Iterable
from dataclasses import dataclass
from itertools import groupby

from qa import ROOT, SERVICES
from qa.reference import markdown

INTRODUCTION = """
A service reads its settings from four sources. Each overrides the one before it.

| Source | Example |
| --- | --- |
| Default | listed on this page, and in the commented files in [deploy/config](../../deploy/config) |
| TOML file given with `--config` | `max_body_bytes = 1000` under `[limits]` |
| Environment variable | `QUARTET_LIMITS__MAX_BODY_BYTES=1000` (two underscores stand for a dot) |
| Flag | `--set limits.max_body_bytes=1000` |

In a flag or variable, a list is comma-separated or JSON, and an entry of a map or list has its own dotted name:
`--set upstreams.replica.endpoints=http://a:6300,http://b:6300` or `--set replication.members.0.name=replica-1`. An
unknown setting in a file or flag is an error; an unknown `QUARTET_*` variable is a warning.

`listen` and `peer_listen` accept `IP:PORT`, `HOST:PORT`, `:PORT` (all IPv4 interfaces) and `PORT` (loopback).

`quartet-SERVICE check-config` runs the checks of a start, including those of referenced files, and prints each value
with its source. It cannot detect a port or data directory that is in use, or corrupt data. Use `--other-host` to
validate a configuration whose files and addresses belong to another machine.

To connect services to each other, set `coordinator.endpoints`; see
[Deploy services individually](../operations/deployment.md).
"""


@dataclass(frozen=True)
class Setting:
    section: str
    section_description: str
    key: str
    default: str
    description: str


def parse(service: str) -> list[Setting]:
    path = ROOT / f"deploy/config/{service}.toml"
    settings = []
    section = section_description = ""
    comment: list[str] = []
    for line in path.read_text(encoding="utf-8").splitlines():
        if line.startswith("#"):
            comment.append(line[1:].strip())
            continue
        if line and not comment:
            raise ValueError(f"{path}: `{line}` needs a comment directly above it")
        if line.startswith("["):
            section, section_description = line.strip("[]"), " ".join(comment)
        elif line:
            key, default = line.split(" = ", 1)
            key = f"{section}.{key}" if section else key
            settings.append(Setting(section, section_description, key, default, " ".join(comment)))
        comment = []
    return settings


def sections(settings: Iterable[Setting]) -> str:
    text = ""
    for (section, description), group in groupby(
        settings, lambda setting: (setting.section, setting.section_description)
    ):
        if section:
            text += f"\n### `[{section}]`\n\n{description}\n"
        rows = [(f"`{item.key}`", f"`{item.default}`", item.description) for item in group]
        text += "\n" + markdown.table(("Setting", "Default", "Description"), rows)
    return text


def page() -> str:
    by_service = {service: parse(service) for service in SERVICES}
    common = [s for s in by_service["broker"] if all(s in other for other in by_service.values())]
    text = markdown.header("Configuration", "deploy/config", INTRODUCTION)
    text += "\n## All services\n" + sections(common)
    for service, settings in by_service.items():
        text += f"\n## {service.capitalize()}\n" + sections(s for s in settings if s not in common)
    return text
