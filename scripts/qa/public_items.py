"""Checks that new public types can grow, and that deprecated aliases are hidden and in `compat.rs`.

The lint `unreachable_pub` ensures that every `pub` item is public. A type whose name is a macro
parameter is not checked. Neither are the internal crates, whose items any release may change.
Usage, from `scripts`: python3 -m qa.public_items
"""

import re
import sys
import tomllib
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

from qa import ROOT
from qa.libraries import is_internal_crate, libraries
from qa.module_imports import item_end, production_code, production_modules

EXHAUSTIVE_TYPES = Path(__file__).with_name("exhaustive_types.toml")
ATTRIBUTE = r"#\[(?:[^\[\]]|\[[^\]]*\])*\]\s*"
TYPE = re.compile(rf"((?:{ATTRIBUTE})*)\bpub (struct|enum) (\w+)")
ATTRIBUTED_LINE = re.compile(rf"((?:{ATTRIBUTE})+)(.*)")
INNERMOST_GROUP = re.compile(r"\([^()]*\)|\[[^\[\]]*\]|<[^<>]*>")


def has_private_field(code: str, name_end: int) -> bool:
    """Inspects the struct whose name ends at `name_end`."""
    opening = re.compile(r"(?:<[^{;]*?>)?\(|[^{;]*\{").match(code, name_end)
    if not opening:
        return False
    fields = code[opening.end() : item_end(code, opening.end() - 1)].rstrip(";")[:-1]
    fields = re.sub(rf"{ATTRIBUTE}|->|\bpub\([^)]*\)", "", fields)
    while INNERMOST_GROUP.search(fields):
        fields = INNERMOST_GROUP.sub("_", fields)
    return any(field.split()[0] != "pub" for field in fields.split(",") if field.strip())


def exhaustive_types(code: str) -> Iterator[str]:
    for declaration in TYPE.finditer(code):
        attributes, kind, name = declaration.groups()
        if "#[non_exhaustive]" not in attributes and (kind == "enum" or not has_private_field(code, declaration.end())):
            yield name


def violations(sources: dict[str, str], allowed: list[str]) -> Iterator[str]:
    """Checks one crate. `sources` maps paths below `src` to their text."""
    found: Counter[str] = Counter()
    for path, source in sources.items():
        code = production_code(source)
        found.update(exhaustive_types(code))
        for attributes, item in ATTRIBUTED_LINE.findall(code):
            if "#[deprecated" in attributes:
                if path != "compat.rs":
                    yield f"{path}: `{item}` is deprecated; move it to compat.rs and re-export it"
                if "#[doc(hidden)]" not in attributes:
                    yield f"{path}: `{item}` is deprecated; add #[doc(hidden)]"
    for name in found - Counter(allowed):
        yield f"the new public type `{name}` cannot grow; use pub(crate), #[non_exhaustive] or a private field"


def workspace_violations(workspace: Path, allowed: dict[str, str]) -> Iterator[str]:
    for name, crate in libraries(workspace).items():
        if is_internal_crate(crate):
            continue
        source = crate / "src"
        sources = {str(file.relative_to(source)): file.read_text() for file in production_modules(source).values()}
        for text in violations(sources, allowed.get(name, "").split()):
            yield f"{name}: {text}"


def main() -> int:
    errors = list(workspace_violations(ROOT, tomllib.loads(EXHAUSTIVE_TYPES.read_text())))
    for error in errors:
        print(f"error: {error}", file=sys.stderr)
    return 1 if errors else 0


if __name__ == "__main__":
    sys.exit(main())
