"""Selects the results that each service's chart shows. The selection never depends on which system wins."""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from enum import Enum
from typing import Any

Json = dict[str, Any]

PRODUCTS = {
    "quartet": "Quartet",
    "etcd": "etcd",
    "nginx": "nginx",
    "haproxy": "HAProxy",
    "kafka": "Kafka",
    "rabbitmq": "RabbitMQ",
    "nats": "NATS",
    "redis": "Redis",
    "webdis": "Redis + Webdis",
}
DEFAULT_SUFFIX = "-default"
# The broker's chart shows its smallest and its largest request, as messages per request and bytes per message.
PUBLISH_SIZES = {(1, 256): "Single messages of 256 bytes", (100, 1024): "Batches of 100 messages of 1 KiB"}


class Kind(Enum):
    """The role of a bar. The value is its legend entry."""

    QUARTET = "Quartet"
    PEER = "Comparable system"
    WEAKER = "Weaker durability"


@dataclass(frozen=True)
class Bar:
    label: str
    value: float
    kind: Kind
    runs: int


@dataclass(frozen=True)
class Panel:
    """Bars that share one scale."""

    title: str
    unit: str
    bars: list[Bar]
    lower_is_better: bool = False


def bar(row: Json, detail: str, value: float, *, weaker: bool = False) -> Bar:
    system: str = row["system"]
    name = PRODUCTS[system.removesuffix(DEFAULT_SUFFIX)]
    kind = Kind.QUARTET if system == "quartet" else Kind.WEAKER if weaker else Kind.PEER
    if system.endswith(DEFAULT_SUFFIX):
        name, kind = f"{name}, defaults", Kind.WEAKER
    return Bar(f"{name}: {detail}" if detail else name, value, kind, len(row["runs"]))


def rate(row: Json) -> float:
    return float(row["median"]["requests_per_second"])


def cpu_time(row: Json) -> float:
    return float(sum(row["median"]["cpu_us_per_request"]["servers"]))


def groups(rows: Iterable[Json], *fields: str) -> Iterable[list[Json]]:
    """Groups the rows that agree in `fields`, in the order of the report."""
    grouped: dict[tuple[Any, ...], list[Json]] = {}
    for row in rows:
        grouped.setdefault(tuple(row[field] for field in fields), []).append(row)
    return grouped.values()


def count(number: int, noun: str) -> str:
    return f"{number} {noun}{'' if number == 1 else 's'}"


def connections(rows: list[Json]) -> str:
    return count(rows[0]["connections"], "connection")


def coordinator(report: Json) -> Iterator[Panel]:
    titles = {"put, linearizable": "Puts", "get, linearizable": "Linearizable gets"}
    for rows in groups(report["throughput"], "operation", "connections"):
        if title := titles.get(rows[0]["operation"]):
            durability = ", fsync on a majority" if title == "Puts" else ""
            bars = [bar(row, row["api"] + durability, rate(row)) for row in rows]
            yield Panel(f"{title}, 3 nodes, {connections(rows)}", "requests/s", bars)


def broker(report: Json) -> Iterator[Panel]:
    for rows in groups(report["publish"], "nodes", "batch", "message_bytes", "connections"):
        if title := PUBLISH_SIZES.get((rows[0]["batch"], rows[0]["message_bytes"])):
            bars = [bar(row, row["acknowledges_after"], rate(row), weaker=not row["equal_durability"]) for row in rows]
            load = f"{count(rows[0]['nodes'], 'node')}, {rows[0]['connections']} in flight"
            yield Panel(f"{title}, {load}", "messages/s", bars)


def replica(report: Json) -> Iterator[Panel]:
    def write(row: Json, synced: str) -> Bar:
        return bar(row, "memory write, no fsync" if row["system"].endswith(DEFAULT_SUFFIX) else synced, rate(row))

    for rows in groups(report["one_node"], "connections"):
        yield Panel(f"Puts, 1 node, {connections(rows)}", "puts/s", [write(row, "fsync") for row in rows])
    titles = {"put": "Puts", "put, 100 keys a request": "Batches of 100 keys"}
    levels = {"quorum": "quorum, fsync on a majority", "async": "async, fsync on the primary"}
    for rows in groups(report["throughput"], "operation", "connections"):
        if title := titles.get(rows[0]["operation"]):
            bars = [write(row, levels.get(row["api"], "fsync on the primary")) for row in rows]
            yield Panel(f"{title} over HTTP, 3 nodes, {connections(rows)}", "keys/s", bars)
        else:
            bars = [bar(row, row["api"], cpu_time(row)) for row in rows]
            yield Panel(f"CPU time per get, {connections(rows)}", "µs", bars, lower_is_better=True)


def gateway(report: Json) -> Iterator[Panel]:
    small_first = sorted(report["throughput"], key=lambda row: row["operation"] == "1 MiB")
    for rows in groups(small_first, "operation", "connections"):
        bars = [bar(row, "" if row["api"] == "proxy" else row["api"], cpu_time(row)) for row in rows]
        title = f"CPU time per response of {rows[0]['operation']}, {connections(rows)}"
        yield Panel(title, "µs", bars, lower_is_better=True)


SERVICES: dict[str, Callable[[Json], Iterator[Panel]]] = {
    "coordinator": coordinator,
    "broker": broker,
    "replica": replica,
    "gateway": gateway,
}
