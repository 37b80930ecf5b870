"""Reads the definitions of problem codes, metrics and limits from the Rust source."""

import ast
import re
from dataclasses import dataclass
from pathlib import Path

STRING = r'"((?:[^"\\]|\\.)*)"'
ALIAS = re.compile(r'Alias::new\("(\w+)", "(\w+)"\)(?:\s*\.with_label\("(\w+)", "(\w+)"\))?')
METRIC = re.compile(
    rf'\b(counter|gauge|histogram)(s?)\(\s*"([a-z0-9_]+)",\s*{STRING}(?:,\s*(&\[[^\]]*\]|\w+))?',
    re.DOTALL,
)
PROBLEM = re.compile(rf"((?:^ *///.*\n)*) *\w+ = (\d+)\s+{STRING}\s+{STRING};", re.MULTILINE)


@dataclass
class Problem:
    code: str
    status: int
    title: str
    description: str


@dataclass
class Metric:
    name: str
    """The name of the series, which ends in `_total` for a counter."""
    kind: str
    labels: list[str]
    help: str
    crate: str


def production_code(path: Path) -> str:
    return re.split(r"#\[cfg\(test\)\]\nmod \w+ \{", path.read_text(encoding="utf-8"))[0]


def problems(root: Path) -> list[Problem]:
    source = production_code(root / "crates/api/src/problem.rs")
    return [
        Problem(code, int(status), title, " ".join(comment.replace("///", "").split()))
        for comment, status, code, title in PROBLEM.findall(source)
    ]


def metrics(root: Path) -> list[Metric]:
    """Finds each registration with a literal name. `/metrics` omits those without a series yet."""
    found, aliases = [], []
    # The metrics of a service's internal crates belong to the service.
    crates = ("crates/*", "services/*", "services/*/*")
    for path in sorted(path for crate in crates for path in root.glob(f"{crate}/src/**/*.rs")):
        source = inline_metric_arguments(production_code(path), path)
        aliases += [(*alias, path.relative_to(root).parts[1]) for alias in ALIAS.findall(source)]
        for kind, plural, name, text, labels in METRIC.findall(source):
            if plural and not labels:
                # A local closure such as `counters` supplies the labels.
                labels = single(rf"registry\.{kind}s\(name, help, (\w+)\)", source, path)
            found.append(
                Metric(
                    name + "_total" if kind == "counter" else name,
                    kind,
                    label_names(labels, source, path) if plural else [],
                    re.sub(r"\\\n\s*", "", text).replace('\\"', '"'),
                    path.relative_to(root).parts[1],
                )
            )
    for source_name, name, old_label, new_label, crate in aliases:
        original = next(metric for metric in found if metric.name.removesuffix("_total") == source_name)
        labels = [new_label if label == old_label else label for label in original.labels]
        suffix = original.name.removeprefix(source_name)
        found.append(Metric(name + suffix, original.kind, labels, f"Same as `{original.name}`", crate))
    return found


def inline_metric_arguments(source: str, path: Path) -> str:
    """Rewrites the registrations that pass their name or help text in a variable."""
    if "register_family(NAME" in source:
        name = single(r'const NAME: &str = ("\w+");', source, path)
        source = re.sub(r"register_family\(NAME, help, &\w+", f"histograms({name}, help, LABELS", source)
    return re.sub(rf'let help =\s*{STRING};([^;]*?"\w+",\s*)help', r'\2"\1"', source, flags=re.DOTALL)


def label_names(expression: str, source: str, path: Path) -> list[str]:
    if not expression.startswith("&["):
        expression = single(rf"(?:const|let) {expression}\b[^=]*=\s*(&\[[^\]]*\])", source, path)
    return re.findall(STRING, expression)


def constant(path: Path, name: str) -> int:
    """Evaluates a constant made of numbers, `*`, `<<` and other constants of the same file."""
    expression = single(rf"const {name}: [^=]+=\s*([^;]+);", production_code(path), path)

    def evaluate(node: ast.expr) -> int:
        match node:
            case ast.Constant(value=int() | float() as number):
                return int(number)
            case ast.Name(id=other):
                return constant(path, other)
            case ast.BinOp(left=left, op=ast.Mult(), right=right):
                return evaluate(left) * evaluate(right)
            case ast.BinOp(left=left, op=ast.LShift(), right=right):
                return evaluate(left) << evaluate(right)
        raise ValueError(f"{path}: cannot evaluate {name} = {expression}")

    return evaluate(ast.parse(expression, mode="eval").body)


def single(pattern: str, source: str, path: Path) -> str:
    matches: list[str] = re.findall(pattern, source)
    if len(matches) != 1:
        raise ValueError(f"{path}: expected one match of `{pattern}`, found {len(matches)}")
    return matches[0]
