"""The shop's subscriber in Python, over plain HTTP and with only the standard library.

It stores each paid order under `invoices/ID`, and continues the trace of the order.
"""

import json
import os
import secrets
import ssl
import sys
import time
from http.client import HTTPException
from typing import Any
from urllib.request import Request, urlopen

ENDPOINTS = os.environ.get("QUARTET_ENDPOINT", "").replace(",", " ").split() or ["127.0.0.1:8080"]
GATEWAY = (ENDPOINTS[0] if "://" in ENDPOINTS[0] else f"http://{ENDPOINTS[0]}").rstrip("/")
TOKEN = os.environ.get("QUARTET_TOKEN")
COLLECTOR = os.environ.get("OTEL_EXPORTER_OTLP_ENDPOINT")
TLS = ssl.create_default_context(cafile=os.environ.get("QUARTET_CA_FILE"))
SUBSCRIPTION = "/broker/v1/topics/paid/subscriptions/invoices"
SPAN_KIND_CONSUMER = 5


def request(method: str, url: str, body: object, headers: dict[str, str]) -> Any:
    headers = {"content-type": "application/json", **headers}
    with urlopen(Request(url, json.dumps(body).encode(), headers, method=method), timeout=30, context=TLS) as response:
        return json.load(response)


def call(method: str, path: str, body: object, **headers: str) -> Any:
    if TOKEN:
        headers["authorization"] = f"Bearer {TOKEN}"
    return request(method, GATEWAY + path, body, headers)


def export(span: dict[str, object]) -> None:
    """Sends a span as OTLP/JSON. A larger program would use the OpenTelemetry SDK."""
    resource = {"attributes": [{"key": "service.name", "value": {"stringValue": "invoices"}}]}
    spans = {"resourceSpans": [{"resource": resource, "scopeSpans": [{"spans": [span]}]}]}
    request("POST", f"{COLLECTOR}/v1/traces", spans, {})


def process(message: dict[str, Any]) -> None:
    # The attribute names the publisher's span. This span is its child, and the parent of the calls below.
    _, trace_id, parent_id, flags = message["attributes"]["traceparent"].split("-")
    span_id, start_ns = secrets.token_hex(8), time.time_ns()
    traceparent = f"00-{trace_id}-{span_id}-{flags}"

    order = message["data"]
    call("PUT", f"/replica/v1/kv/invoices/{order['id']}", order, traceparent=traceparent)

    is_sampled = int(flags, 16) & 1
    if COLLECTOR and is_sampled:
        ids = {"traceId": trace_id, "spanId": span_id, "parentSpanId": parent_id}
        times = {"startTimeUnixNano": str(start_ns), "endTimeUnixNano": str(time.time_ns())}
        export({"name": "process paid", "kind": SPAN_KIND_CONSUMER, **ids, **times})


def main() -> None:
    processed: list[str] = []
    while True:
        try:
            # A pull also acknowledges the messages of the previous one.
            pull = {"max": 1, "wait_seconds": 5, "ack_deadline_seconds": 5, "ack_ids": processed}
            messages = call("POST", f"{SUBSCRIPTION}/pull", pull)["messages"]
            processed = []
            for message in messages:
                process(message)
                processed.append(message["ack_id"])
        except (OSError, HTTPException) as error:
            # The broker redelivers a message that was not acknowledged.
            print(f"request failed: {error}", file=sys.stderr)
            time.sleep(1)


if __name__ == "__main__":
    main()
