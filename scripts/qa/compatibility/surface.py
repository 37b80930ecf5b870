"""The documented names of a build, one per line, in a form that can be compared between builds."""

import re
import subprocess
import tempfile
import tomllib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from qa import SERVICES, help_text, rust_source
from qa.servers import Node, environment, running, succeed

FIRST_PORT = 29500


def current(root: Path) -> set[str]:
    """Collects the names of the programs on PATH, which were built from the checkout `root`."""
    names = {f"problem {problem.code} {problem.status}" for problem in rust_source.problems(root)}
    for metric in rust_source.metrics(root):
        names.add(f"metric {metric.name} {metric.kind}")
        names.update(f"label {metric.name} {label}" for label in metric.labels)
    names.update(f"script {name}" for name in documented_scripts(root))
    programs = ["quartet", *(f"quartet-{service}" for service in SERVICES)]
    for command, text in help_text.all_commands(programs).items():
        names.update(command_names(command, text))
    nodes = [Node(name, name, FIRST_PORT + 2 * index) for index, name in enumerate(SERVICES)]
    with tempfile.TemporaryDirectory() as directory, running(nodes, Path(directory)):
        for node in nodes:
            document = succeed(node.port, "GET", "/openapi.json").json()
            names.update(f"api {node.service} {name}" for name in api_names(document))
            names.update(f"setting {node.service} {name}" for name in settings(node.service))
    return names


def documented_scripts(root: Path) -> Iterator[str]:
    """Yields the scripts that the README and the manual show. The design notes are not for users."""
    pages = [page for page in (root / "docs").rglob("*.md") if not page.is_relative_to(root / "docs/design")]
    text = "".join(page.read_text(encoding="utf-8") for page in [root / "README.md", *pages])
    for name in set(re.findall(r"\bscripts/([\w-]+)", text)):
        if (root / "scripts" / name).is_file():
            yield name


def command_names(command: str, text: str) -> list[str]:
    return [f"command {command}", *(f"flag {command} {flag}" for flag in help_text.flags(text))]


def settings(service: str) -> Iterator[str]:
    command = [f"quartet-{service}", "check-config"]
    with tempfile.TemporaryDirectory() as directory:
        output = subprocess.check_output(command, cwd=directory, env=environment(), text=True)
    return dotted_keys(tomllib.loads(output), "")


def dotted_keys(table: dict[str, Any], prefix: str) -> Iterator[str]:
    for key, value in table.items():
        if isinstance(value, dict) and value:
            yield from dotted_keys(value, f"{prefix}{key}.")
        else:
            yield prefix + key


def api_names(document: dict[str, Any]) -> Iterator[str]:
    """Yields the routes, parameters, fields and enum values of an OpenAPI document."""
    for path, operations in document["paths"].items():
        for method, operation in operations.items():
            route = f"{method.upper()} {path}"
            yield route
            for parameter in operation.get("parameters", []):
                yield f"{route} {parameter['in']} {parameter['name']}"
            yield from schema_names(operation.get("requestBody"), f"{route} request")
            for status, response in operation["responses"].items():
                if re.fullmatch(r"2\d\d", status):
                    yield from schema_names(response, f"{route} response")
    for name, schema in document["components"]["schemas"].items():
        yield f"schema {name}"
        yield from schema_names(schema, f"schema {name}")


def schema_names(schema: Any, prefix: str) -> Iterator[str]:
    if isinstance(schema, list):
        for item in schema:
            yield from schema_names(item, prefix)
    elif isinstance(schema, dict):
        for key, value in schema.items():
            if key == "properties":
                for field, definition in value.items():
                    yield f"{prefix}.{field}"
                    yield from schema_names(definition, f"{prefix}.{field}")
            elif key == "enum":
                yield from (f"{prefix}={choice}" for choice in value)
            elif key not in ("example", "examples", "default"):
                yield from schema_names(value, prefix)
