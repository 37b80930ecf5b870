"""The metric reference."""

import re
import tempfile
from pathlib import Path

from qa import ROOT, SERVICES, rust_source
from qa.reference import markdown
from qa.servers import Node, running, succeed

INTRODUCTION = """
Each service serves its metrics at `GET /metrics`, in the Prometheus text format or as OpenMetrics. A metric with labels
appears after its first observation. [Monitoring](../operations/monitoring.md) describes the alerts and dashboards.
"""
HEADINGS = {
    "telemetry": "All services",
    "raft-node": "Raft (coordinator and broker)",
    "chassis": "Registration, health, background jobs and storage",
    "coordinator": "Coordinator",
    "broker": "Broker",
    "replica": "Replica",
    "gateway": "Gateway",
}
FIRST_PORT = 29700


def served() -> set[str]:
    """Returns the names of the metrics that new nodes serve."""
    nodes = [Node(name, name, FIRST_PORT + 2 * index) for index, name in enumerate(SERVICES)]
    with tempfile.TemporaryDirectory() as directory, running(nodes, Path(directory)):
        text = "".join(succeed(node.port, "GET", "/metrics").body.decode() for node in nodes)
    types = re.findall(r"^# TYPE (\w+) (\w+)", text, re.MULTILINE)
    return {name.removesuffix("_total") + "_total" if kind == "counter" else name for name, kind in types}


def page() -> str:
    metrics = [metric for metric in rust_source.metrics(ROOT) if metric.crate in HEADINGS]
    if unlisted := served() - {metric.name for metric in metrics}:
        raise ValueError(f"cannot find the registration of these served metrics: {sorted(unlisted)}")
    text = markdown.header("Metrics", "the source", INTRODUCTION)
    for crate, heading in HEADINGS.items():
        rows = [
            (
                f"`{metric.name}`",
                metric.kind,
                ", ".join(f"`{label}`" for label in metric.labels),
                metric.help.rstrip(".") + ".",
            )
            for metric in metrics
            if metric.crate == crate
        ]
        columns = ("Metric", "Type", "Labels", "Description")
        text += f"\n## {heading}\n\n" + markdown.table(columns, sorted(rows))
    return text
