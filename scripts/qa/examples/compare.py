"""Compares the output of a command with the output that a page shows."""

import re

ELLIPSIS = "..."

# Values that differ in every run, in the order in which they are replaced.
VOLATILE = [
    (r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d(\.\d+)?Z?", "<time>"),
    (r"\w{3}, \d\d \w{3} \d{4} \d\d:\d\d:\d\d GMT", "<time>"),
    (r"\b[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}\b", "<id>"),
    (r"\b([0-9a-f]{16,}|\d{10,})\b", "<id>"),
    (r"(?m)^\d+\.\d+ s ", "<elapsed> "),
    # The start and the duration of a span in the output of `quartet trace`.
    (r"\+ ?\d+\.\d{3} ms \d+\.\d{3} ms", "<timing>"),
    (r"/tmp/[\w./-]+", "<path>"),
    # jq 1.6 prints 30.0 as 30, and later versions keep the fraction.
    (r"(?<=\d)\.0(?=[,}\]]|\n|$)", ""),
]


def normalize(lines: list[str], varying: list[str]) -> str:
    """Replaces volatile values with placeholders and removes differences in whitespace."""
    text = "\n".join(" ".join(line.split()) for line in lines).strip()
    for name in map(re.escape, varying):
        text = re.sub(rf'("{name}": ?)("(?:[^"\\]|\\.)*"|-?\d[\d.e+-]*)', r"\1<varies>", text)
        text = re.sub(rf"(?im)^({name}:) .+", r"\1 <varies>", text)
    for pattern, placeholder in VOLATILE:
        text = re.sub(pattern, placeholder, text)
    return text


def matches(expected: list[str], actual: list[str], varying: list[str]) -> bool:
    """A line of `...` matches any number of lines; `...` within a line matches part of that line."""
    pattern = ""
    for line in normalize(expected, varying).split("\n"):
        if line == ELLIPSIS:
            pattern += r"(?:.*\n)*?"
        else:
            pattern += ".*".join(map(re.escape, line.split(ELLIPSIS))) + r"\n"
    return re.fullmatch(pattern, normalize(actual, varying) + "\n") is not None
