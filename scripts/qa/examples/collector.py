"""A stand-in for Jaeger: accepts spans as OTLP/JSON, and returns traces through Jaeger's API."""

import json
from collections import defaultdict
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread

OTLP_PORT = 4318
API_PORT = 16686

traces: defaultdict[str, list[object]] = defaultdict(list)


class Handler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        for batch in json.loads(self.rfile.read(int(self.headers["content-length"])))["resourceSpans"]:
            for span in (span for scope in batch["scopeSpans"] for span in scope["spans"]):
                traces[span["traceId"]].append({"resource": batch["resource"], "scopeSpans": [{"spans": [span]}]})
        self.respond(200, {})

    def do_GET(self) -> None:
        spans = traces.get(self.path.removeprefix("/api/v3/traces/"), [])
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
