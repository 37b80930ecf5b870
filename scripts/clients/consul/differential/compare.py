"""Compares two responses."""

import json
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from .accepted import is_accepted_value, normalize
from .messages import Request, Response

ABSENT = "(absent)"


@dataclass
class Difference:
    request: Request
    aspect: str
    """What differs: `status`, `headers`, a path in the body, or a rule for indexes."""
    expected: Any
    actual: Any

    def __str__(self) -> str:
        expected, actual = (json.dumps(value, ensure_ascii=False)[:1200] for value in (self.expected, self.actual))
        return f"{self.request}\n  {self.aspect}\n    expected {expected}\n    actual   {actual}"


def compare(request: Request, consul: Response, candidate: Response, statuses: set[int]) -> Iterator[Difference]:
    if candidate.status not in statuses:
        yield Difference(request, "status", [*sorted(statuses), consul.body], [candidate.status, candidate.body])
        return
    if candidate.status != consul.status:
        return
    is_blocking_query = consul.index is not None and consul.status in (200, 404)
    if is_blocking_query and (candidate.index is None or consul.headers != candidate.headers):
        yield Difference(request, "headers", [consul.index, *consul.headers], [candidate.index, *candidate.headers])
    for path, expected, actual in unequal_parts("body", normalize(request, consul), normalize(request, candidate)):
        yield Difference(request, path, expected, actual)


def unequal_parts(path: str, expected: Any, actual: Any) -> Iterator[tuple[str, Any, Any]]:
    if isinstance(expected, dict) and isinstance(actual, dict):
        for name in expected | actual:
            yield from unequal_parts(f"{path}.{name}", expected.get(name, ABSENT), actual.get(name, ABSENT))
    elif isinstance(expected, list) and isinstance(actual, list) and len(expected) == len(actual):
        for left, right in zip(expected, actual, strict=True):
            yield from unequal_parts(f"{path}[]", left, right)
    # The types are compared because `True == 1` in Python.
    elif (type(expected), expected) != (type(actual), actual) and not is_accepted_value(expected, actual):
        yield path, expected, actual
