"""The configuration reference. A test of each service keeps its default file equal to the code."""

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, replace
from itertools import groupby

from qa import ROOT, SERVICES
from qa.reference import markdown

INTRODUCTION = """
A service reads its settings from five sources. Each overrides the one before it.

| Source | Example |
| --- | --- |
| Default | listed on this page, and in the commented files in [deploy/config](../../deploy/config) |
| [Secrets directory](operations/secrets-directory.md) | `tokens.toml` in `secrets_dir` sets `auth.tokens_file` |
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
    for text in path.read_text(encoding="utf-8").splitlines():
        if text == "#" or text.startswith("# "):
            comment.append(text[1:].strip())
            continue
        if text and not text.startswith("#"):
            raise ValueError(f"{path}: comment out the default, as in `#{text}`")
        line = text.removeprefix("#")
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


def sections(settings: Iterable[Setting], service: str, described: dict[tuple[str, str], str]) -> str:
    """Formats settings. `described` maps each row to the first service that has it, so that others can refer to it."""
    text = ""
    for (section, description), group in groupby(
        settings, lambda setting: (setting.section, setting.section_description)
    ):
        rows = []
        repeated: dict[str, list[str]] = {}
        for item in group:
            first = described.setdefault((item.key, item.default + item.description), service)
            if first == service:
                rows.append((f"`{item.key}`", item.default, item.description))
            else:
                repeated.setdefault(first, []).append(f"`{item.key}`")
        if section:
            text += f"\n### `[{section}]`\n" + (f"\n{description}\n" if rows else "")
        if rows:
            text += "\n" + markdown.table(("Setting", "Default", "Description"), rows)
        for first, keys in repeated.items():
            text += f"\nAs for the [{first}](#{first}): {', '.join(keys)}.\n"
    return text


def common(by_service: dict[str, list[Setting]]) -> list[Setting]:
    """Returns the settings that have the same meaning in every service, with the default of each if they differ."""
    variants: dict[tuple[str, str], dict[str, Setting]] = {}
    for service, settings in by_service.items():
        for setting in settings:
            variants.setdefault((setting.key, setting.description), {})[service] = setting
    merged = []
    for variant in variants.values():
        if len(variant) == len(SERVICES):
            usual, count = Counter(setting.default for setting in variant.values()).most_common(1)[0]
            defaults = [usual] if count > 1 else []
            defaults += [f"{name}: {item.default}" for name, item in variant.items() if item.default not in defaults]
            merged.append(replace(variant["broker"], default=", ".join(defaults)))
    return merged


def page() -> str:
    by_service = {service: [replace(s, default=f"`{s.default}`") for s in parse(service)] for service in SERVICES}
    shared = common(by_service)
    keys = {setting.key for setting in shared}
    text = markdown.header("Configuration", "deploy/config", INTRODUCTION)
    text += "\n## All services\n" + sections(shared, "all", {})
    described: dict[tuple[str, str], str] = {}
    for service, settings in by_service.items():
        own = (setting for setting in settings if setting.key not in keys)
        text += f"\n## {service.capitalize()}\n" + sections(own, service, described)
    return text
