"""A stand-in for Jaeger: accepts spans as OTLP/JSON, and returns traces through Jaeger's API."""

import json
from collections import defaultdict
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread
from typing import Any
from urllib.parse import parse_qs, urlsplit

OTLP_PORT = 4318
API_PORT = 16686
STATUS_CODE_ERROR = 2

traces: defaultdict[str, list[Any]] = defaultdict(list)


def service_of(batch: Any) -> str:
    attributes = {attribute["key"]: attribute["value"] for attribute in batch["resource"]["attributes"]}
    return str(attributes["service.name"]["stringValue"])


def summary(span: Any) -> object:
    has_failed = span.get("status", {}).get("code") == STATUS_CODE_ERROR
    return {"operationName": span["name"], "tags": [{"key": "error", "value": True}] if has_failed else []}


def search(service: str, start_micros: int) -> list[object]:
    """Returns each trace in which the service has started a span since that time."""
    found: list[object] = []
    for trace_id, batches in list(traces.items()):
        spans = [batch["scopeSpans"][0]["spans"][0] for batch in batches if service_of(batch) == service]
        if any(int(span["startTimeUnixNano"]) >= start_micros * 1000 for span in spans):
            found.append({"traceID": trace_id, "spans": [summary(span) for span in spans]})
    return found


class Handler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        for batch in json.loads(self.rfile.read(int(self.headers["content-length"])))["resourceSpans"]:
            for span in (span for scope in batch["scopeSpans"] for span in scope["spans"]):
                traces[span["traceId"]].append({"resource": batch["resource"], "scopeSpans": [{"spans": [span]}]})
        self.respond(200, {})

    def do_GET(self) -> None:
        url = urlsplit(self.path)
        if url.path == "/api/services":
            services = {service_of(batch) for batches in list(traces.values()) for batch in batches}
            self.respond(200, {"data": sorted(services)})
        elif url.path == "/api/traces":
            query = parse_qs(url.query)
            self.respond(200, {"data": search(query["service"][0], int(query["start"][0]))})
        else:
            spans = traces.get(url.path.removeprefix("/api/v3/traces/"), [])
            self.respond(200 if spans else 404, {"result": {"resourceSpans": spans}})

    def respond(self, status: int, document: object) -> None:
        body = json.dumps(document).encode()
        self.send_response(status)
        self.send_header("content-type", "application/json")
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


if __name__ == "__main__":
    Thread(target=ThreadingHTTPServer(("127.0.0.1", OTLP_PORT), Handler).serve_forever).start()
    ThreadingHTTPServer(("127.0.0.1", API_PORT), Handler).serve_forever()
