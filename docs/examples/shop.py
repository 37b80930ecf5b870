"""The shop of docs/tutorial.md, over plain HTTP and with only the standard library.

Usage: shop.py orders PORT | bank PORT | payments | shipping | invoices | report

Each role is a process, and any number of each may run. Messages are delivered at least once, so every handler is
idempotent.
"""

import json
import logging
import os
import secrets
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from http.client import HTTPException
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread
from typing import Any
from urllib.error import HTTPError
from urllib.request import Request, urlopen

GATEWAY = "http://localhost:8080"
COLLECTOR = os.environ.get("OTEL_EXPORTER_OTLP_ENDPOINT")
ROLE = sys.argv[1] if len(sys.argv) > 1 else ""
REQUEST_ERRORS = (OSError, HTTPException)
SPAN_KIND_SERVER = 2
SPAN_KIND_CONSUMER = 5

Order = dict[str, Any]
# The trace context of the current span, which each call passes on.
traceparent: ContextVar[str | None] = ContextVar("traceparent", default=None)


def request(method: str, url: str, body: object, headers: dict[str, str]) -> Any:
    data = None if body is None else json.dumps(body).encode()
    headers = {"content-type": "application/json", **headers}
    with urlopen(Request(url, data, headers, method=method), timeout=30) as response:
        return json.loads(response.read() or "null")


def call(method: str, path: str, body: object = None) -> Any:
    """Calls one of Quartet's services or one of the shop's through the gateway."""
    context = traceparent.get()
    return request(method, GATEWAY + path, body, {"traceparent": context} if context else {})


@contextmanager
def span(name: str, kind: int, parent: str | None) -> Iterator[None]:
    """Records a child of the span `parent`. A larger program would use the OpenTelemetry SDK."""
    if parent is None:
        yield
        return
    _, trace_id, parent_id, flags = parent.split("-")
    ids = {"traceId": trace_id, "spanId": secrets.token_hex(8), "parentSpanId": parent_id}
    start_ns = time.time_ns()
    previous = traceparent.set(f"00-{trace_id}-{ids['spanId']}-{flags}")
    try:
        yield
    finally:
        traceparent.reset(previous)
        is_sampled = int(flags, 16) & 1
        if COLLECTOR and is_sampled:
            times = {"startTimeUnixNano": str(start_ns), "endTimeUnixNano": str(time.time_ns())}
            export({"name": name, "kind": kind, **ids, **times})


def export(finished_span: dict[str, object]) -> None:
    resource = {"attributes": [{"key": "service.name", "value": {"stringValue": ROLE}}]}
    spans = {"resourceSpans": [{"resource": resource, "scopeSpans": [{"spans": [finished_span]}]}]}
    try:
        request("POST", f"{COLLECTOR}/v1/traces", spans, {})
    except REQUEST_ERRORS as error:
        logging.warning("cannot export a span: %s", error)


def run_forever(step: Callable[[], None]) -> None:
    """Repeats a step. After a failed request, as during a failover, it pauses and starts the step again."""
    while True:
        try:
            step()
        except REQUEST_ERRORS as error:
            logging.warning("request failed: %s", error)
            time.sleep(1)


def serve(port: int, route: str, handle: Callable[[Order], None]) -> None:
    """Serves `PUT ROUTE/{id}`, and keeps this instance registered, so that the gateway finds it."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.respond(204)

        def do_PUT(self) -> None:
            try:
                body = json.loads(self.rfile.read(int(self.headers.get("content-length", 0))))
                order = {"id": int(self.path.removeprefix(f"{route}/")), "item": body["item"]}
            except ValueError, KeyError, TypeError:
                self.send_error(400, f'expected PUT {route}/NUMBER with a body such as {{"item": "tea"}}')
                return
            try:
                with span(f"PUT {route}/{{id}}", SPAN_KIND_SERVER, self.headers["traceparent"]):
                    handle(order)
            except REQUEST_ERRORS:
                self.respond(503)
            else:
                self.respond(204)

        def respond(self, status: int) -> None:
            self.send_response(status)
            self.send_header("connection", "close")
            self.end_headers()

    def register() -> None:
        instance = f"/coordinator/v1/services/{ROLE}/{ROLE}-{port}"
        call("PUT", instance, {"address": "127.0.0.1", "port": port, "check": {"ttl_seconds": 30}})
        while True:
            time.sleep(10)
            call("PUT", f"{instance}/heartbeat")

    Thread(target=ThreadingHTTPServer(("127.0.0.1", port), Handler).serve_forever, daemon=True).start()
    run_forever(register)


def consume(source: str, name: str, handle: Callable[[Order], None]) -> None:
    """Handles the next message of a queue or a subscription. Without the ack, the broker delivers it again."""
    options = {"max": 1, "wait_seconds": 5, "ack_deadline_seconds": 5}
    for message in call("POST", f"{source}/receive", options)["messages"]:
        with span(f"process {name}", SPAN_KIND_CONSUMER, message["attributes"].get("traceparent")):
            handle(message["data"])
            call("POST", f"{source}/ack", {"ack_ids": [message["ack_id"]]})


def place_order(order: Order) -> None:
    call("POST", f"/broker/v1/queues/payments/messages?dedup_id={order['id']}", order)


def charge(order: Order) -> None:
    """Stands in for a payment provider, which would use the order's ID to drop a duplicate."""
    logging.info("charged order %s", order["id"])


def pay(order: Order) -> None:
    call("PUT", f"/charges/{order['id']}", order)
    call("POST", "/broker/v1/topics/paid/messages", order)


def store(order: Order) -> None:
    call("PUT", f"/replica/v1/kv/{ROLE}/{order['id']}", order)


def count(prefix: str) -> int:
    """Counts the first 1,000 keys with a prefix."""
    return len(call("GET", f"/replica/v1/kv?prefix={prefix}&keys_only=true&limit=1000&consistency=strong")["items"])


def report() -> None:
    """Waits for the leadership of the election, and then writes the report until a request fails."""
    # A trace for each report would push the orders off Jaeger's first page, so this context is not sampled.
    traceparent.set(f"00-{secrets.token_hex(16)}-{secrets.token_hex(8)}-00")
    candidate = {"value": str(os.getpid()), "ttl_seconds": 5, "wait_seconds": 10}
    try:
        lease = call("POST", "/coordinator/v1/elections/report/campaign", candidate)["lease"]
    except HTTPError as error:
        if error.code == 409:  # Another instance is still the leader.
            return
        raise
    while True:
        call("PUT", "/replica/v1/kv/report", {"shipped": count("shipping/"), "invoiced": count("invoices/")})
        time.sleep(1)
        call("PUT", f"/coordinator/v1/leases/{lease}/keepalive")


def main() -> None:
    logging.basicConfig(level=logging.INFO, format=f"{ROLE}: %(message)s")
    match sys.argv[1:]:
        case ["orders", port] if port.isdigit():
            serve(int(port), "/orders", place_order)
        case ["bank", port] if port.isdigit():
            serve(int(port), "/charges", charge)
        case ["payments"]:
            run_forever(lambda: consume("/broker/v1/queues/payments", "payments", pay))
        case ["shipping" | "invoices"]:
            run_forever(lambda: consume(f"/broker/v1/topics/paid/subscriptions/{ROLE}", "paid", store))
        case ["report"]:
            run_forever(report)
        case _:
            sys.exit(__doc__)


if __name__ == "__main__":
    main()
