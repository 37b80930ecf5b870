"""Checks the traces of the Rust shop (see its README) through Jaeger's API: `order TRACE_ID` or `idle`."""

import json
import subprocess
import sys
import time
from typing import Any
from urllib.request import urlopen

JAEGER = "http://localhost:16686"
MAX_ORDER_SPANS = 33
# Longer than the longest poll of the shop and the export delay together.
IDLE_SECONDS = 12
ACK = "quartet-broker: ack paid"

ORDER_TREE = """\
quartet-gateway
  orders: PUT /orders/{id}
    orders: send payments
      payments: process payments
        payments: charge
          payments: PUT /charges/{id}
            quartet-gateway
              bank: PUT /charges/{id}
        payments: send paid
          invoices: process paid
            quartet-gateway
              quartet-replica
          quartet-broker: receive paid
          quartet-gateway
            quartet-broker
          shipping: process paid
            shipping: PUT /v1/kv/{*key}
              quartet-gateway
                quartet-replica
      quartet-gateway
        quartet-broker
"""


def label(span: dict[str, Any]) -> str:
    service: str = span["service"]
    is_request = service.startswith("quartet-") and not span["name"].startswith(("receive ", "ack "))
    return service if is_request else f"{service}: {span['name']}"


def render(span: dict[str, Any], spans: list[dict[str, Any]], depth: int) -> str:
    """Returns the tree below `span`, without forwarded requests and acks, whose places depend on the brokers."""
    children = [child for child in spans if child["parent_span_id"] == span["span_id"]]
    subtrees = [render(child, spans, depth + 1) for child in children if label(child) not in (label(span), ACK)]
    return "  " * depth + label(span) + "\n" + "".join(sorted(subtrees))


def order_failure(trace_id: str) -> str | None:
    # The command fails until Jaeger has the trace, and then lists no spans.
    output = subprocess.run(["quartet", "trace", trace_id, "-o", "json"], capture_output=True, check=False).stdout
    spans = json.loads(output)["spans"]
    ids = {span["span_id"] for span in spans}
    tree = "".join(render(span, spans, 0) for span in spans if span["parent_span_id"] not in ids)
    if tree != ORDER_TREE:
        return f"the order has this tree:\n{tree}"
    if ACK not in map(label, spans):
        return "the order lacks the ack of its invoice"
    if len(spans) > MAX_ORDER_SPANS:
        return f"the order has {len(spans)} spans"
    return None


def query(path: str) -> Any:
    with urlopen(JAEGER + path, timeout=10) as response:
        return json.load(response)["data"] or []


def has_failed(trace: Any) -> bool:
    return any(tag["key"] == "error" for span in trace["spans"] for tag in span["tags"])


def idle_failure() -> str | None:
    start_micros = time.time_ns() // 1000
    time.sleep(IDLE_SECONDS)
    services = query("/api/services")
    if "quartet-gateway" not in services:
        return f"the gateway has exported no spans; the services are {services}"
    # Jaeger traces its own API.
    for service in set(services) - {"jaeger"}:
        found = query(f"/api/traces?service={service}&start={start_micros}")
        # A heartbeat can time out on a busy machine, and is then meant to have a trace.
        if traces := [trace for trace in found if not has_failed(trace)]:
            return f"{service} started traces while the shop was idle: {traces}"
    return None


if __name__ == "__main__":
    sys.exit(order_failure(sys.argv[2]) if sys.argv[1] == "order" else idle_failure())
