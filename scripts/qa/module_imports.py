"""Checks the imports between the top-level modules of each crate. Test code is exempt.

The imports must form no cycle, and only the crate root and `start` may import `handlers`. The imports
of `compat` are exempt, because a module re-exports the deprecated aliases of its own items from there.
Usage: python3 scripts/qa/module_imports.py [CRATE_DIRECTORY...]
"""

import re
import sys
from collections.abc import Iterator
from pathlib import Path

ROOT = "lib"
"""The graph node for the items that `lib.rs` itself defines."""
NOT_CODE = re.compile(r"""//[^\n]*|\br(#*)".*?"\1|"(?:\\.|[^"\\])*"|'(?:\\.|[^'\\])'""", re.DOTALL)
TEST_ITEM = re.compile(r"#\[cfg\(test\)\]")
TEST_MODULE = re.compile(r"#\[cfg\(test\)\]\s*(?:pub(?:\([^)]*\))? )?mod (\w+);")
USE = re.compile(r"\b(pub(?:\([^)]*\))? )?use ([^;]+);")

Graph = dict[str, dict[str, str]]
"""Maps an importing module to each imported module, with one place where it does so."""


def item_end(code: str, start: int) -> int:
    """Returns the offset after the item, field or statement that begins at `start`."""
    depth = 0
    for offset in range(start, len(code)):
        character = code[offset]
        depth += (character in "{([") - (character in "})]")
        if depth < 0:
            return offset
        if depth == 0 and character in "};,":
            return offset + 1
    return len(code)


def production_code(source: str) -> str:
    code = NOT_CODE.sub("", source)
    while attribute := TEST_ITEM.search(code):
        code = code[: attribute.start()] + code[item_end(code, attribute.end()) :]
    return code


def use_paths(tree: str) -> Iterator[tuple[list[str], str]]:
    """Flattens a `use` tree into its paths, each with the name that it binds."""
    prefixes: list[list[str]] = [[]]
    path: list[str] = []
    alias = ""
    for token in re.findall(r"as \w+|\w+|[{},*]", tree + ","):
        if token == "{":
            prefixes.append(prefixes[-1] + path)
            path = []
        elif token in ",}":
            if path:
                yield prefixes[-1] + path, alias or path[-1]
            path, alias = [], ""
            if token == "}":
                prefixes.pop()
        elif token.startswith("as "):
            alias = token[3:]
        else:
            path.append(token)


def root_names(code: str, depth: int) -> Iterator[str]:
    """Yields the names in the crate root that a module at `depth` refers to."""
    paths = [path for _, tree in USE.findall(code) for path, _ in use_paths(tree)]
    paths += [path.split("::") for path in re.findall(r"\w+(?:::\w+)+", USE.sub("", code))]
    for path in paths:
        if path[0] == "crate":
            yield path[1]
        elif len(path) > depth and path[:depth] == ["super"] * depth:
            yield path[depth]


def production_modules(source_directory: Path) -> dict[tuple[str, ...], Path]:
    modules = {}
    for file in sorted(source_directory.rglob("*.rs")):
        parts = file.relative_to(source_directory).with_suffix("").parts
        if parts[0] not in ("main", "bin"):
            modules[parts[:-1] if parts[-1] in ("mod", "lib") else parts] = file
    tests = [(*module, name) for module, file in modules.items() for name in TEST_MODULE.findall(file.read_text())]
    return {module: file for module, file in modules.items() if not any(module[: len(t)] == t for t in tests)}


def import_graph(source_directory: Path) -> Graph:
    modules = production_modules(source_directory)
    top_level = {module[0] for module in modules if module}
    root_code = production_code(modules[()].read_text())
    owners = {name: ROOT for name in re.findall(r"\b(?:fn|struct|enum|trait|type|const|static) (\w+)", root_code)}
    for _, tree in USE.findall(root_code):
        for path, name in use_paths(tree):
            module = path[1] if path[0] in ("crate", "self") else path[0]
            if module in top_level:
                owners[name] = module
    owners |= {module: module for module in top_level}

    graph: Graph = {module: {} for module in [ROOT, *sorted(top_level)]}
    for module_path, file in modules.items():
        if module_path == ("compat",):
            continue
        if module_path:
            importer = module_path[0]
            names = list(root_names(production_code(file.read_text()), len(module_path)))
        else:
            # A declaration or a re-export alone is not a use.
            importer = ROOT
            names = re.findall(r"\w+", re.sub(r"\bmod \w+;", "", USE.sub("", root_code)))
        for name in names:
            if (imported := owners.get(name, importer)) != importer:
                graph[importer].setdefault(imported, f"{file.relative_to(source_directory)}: {name}")
    return graph


def reachable(graph: Graph, start: str) -> set[str]:
    found: set[str] = set()
    pending = [start]
    while pending:
        new = graph[pending.pop()].keys() - found
        found |= new
        pending += new
    return found


def violations(graph: Graph) -> Iterator[str]:
    reach = {module: reachable(graph, module) for module in graph}
    cycles = {tuple(other for other in graph if other in reach[module] and module in reach[other]) for module in graph}
    for cycle in sorted(cycles - {()}):
        edges = [f"\n  {a} -> {b} ({place})" for a in cycle for b, place in graph[a].items() if b in cycle]
        yield f"import cycle between {', '.join(cycle)}:{''.join(edges)}"
    for module, imports in graph.items():
        if "handlers" in imports and module not in (ROOT, "start"):
            yield f"only lib.rs and start may import handlers, but {module} does ({imports['handlers']})"


def main() -> int:
    workspace = Path(__file__).parents[2]
    crates = [Path(argument) for argument in sys.argv[1:]]
    internal_crates = [manifest.parent for manifest in workspace.glob("services/*/*/Cargo.toml")]
    crates = crates or sorted([*workspace.glob("crates/*"), *workspace.glob("services/*"), *internal_crates])
    errors = [f"error: {crate.name}: {text}" for crate in crates for text in violations(import_graph(crate / "src"))]
    for error in errors:
        print(error, file=sys.stderr)
    return 1 if errors else 0


if __name__ == "__main__":
    sys.exit(main())
