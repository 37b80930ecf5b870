"""Tests the manual's `retry` function, and the check that all pages use it."""

import subprocess
import tempfile
import unittest
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from threading import Thread

from qa.examples import retry_helper

CLOSE_CONNECTION = 0
LINK = "Define [`retry`](conventions.md#the-retry-helper).\n"


def call_retry(statuses: list[int]) -> tuple[subprocess.CompletedProcess[str], int]:
    """Calls a server that responds with these statuses in turn. Also returns the number of requests."""
    remaining = list(statuses)

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            status = remaining.pop(0)
            if status == CLOSE_CONNECTION:
                return
            self.send_response_only(status)
            self.end_headers()
            self.wfile.write(f"body of {status}".encode())

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        Thread(target=server.serve_forever, args=(0.01,)).start()
        script = f"{retry_helper.definition()}sleep() {{ :; }}\nretry --noproxy '*' 127.0.0.1:{server.server_port}"
        result = subprocess.run(["bash", "-c", script], capture_output=True, text=True, check=False)
        server.shutdown()
    return result, len(statuses) - len(remaining)


def violations(text: str) -> list[str]:
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory, "page.md")
        path.write_text(text, encoding="utf-8")
        return retry_helper.violations(path)


class RetryFunctionTest(unittest.TestCase):
    def test_temporary_failures_are_retried_and_stay_out_of_stdout(self) -> None:
        result, _ = call_retry([CLOSE_CONNECTION, 429, 502, 503, 504, 200])
        self.assertEqual((result.returncode, result.stdout), (0, "body of 200\n"))
        self.assertIn("body of 503", result.stderr)
        self.assertEqual(retry_helper.without_notices(result.stderr), "")

    def test_other_errors_fail_immediately_with_response_body(self) -> None:
        for status in (400, 401, 404, 409, 500, 507):
            result, requests = call_retry([status, 200])
            self.assertEqual((result.returncode, result.stdout, requests), (1, "", 1))
            self.assertIn(f"body of {status}", retry_helper.without_notices(result.stderr))

    def test_lasting_failure_ends_with_last_error(self) -> None:
        result, requests = call_retry([503] * 60 + [200])
        self.assertEqual((result.returncode, requests), (1, 60))
        self.assertIn("body of 503", retry_helper.without_notices(result.stderr))


class ViolationsTest(unittest.TestCase):
    def test_other_helpers_are_reported(self) -> None:
        for command in (
            'retry() { curl "$@"; }',
            'api() { curl -fs --retry 60 "$@"; }',
            "until curl -sf localhost:6300/readyz; do sleep 1; done",
        ):
            self.assertEqual(len(violations(f"{LINK}```console\n$ {command}\n```\n")), 1, command)

    def test_call_needs_link_to_definition(self) -> None:
        for command in ("retry localhost:7070/readyz", 'api() { retry "localhost:8080/$1"; }'):
            block = f"```console\n$ {command}\n```\n"
            self.assertEqual(len(violations(block)), 1, command)
            self.assertEqual(violations(LINK + block), [], command)

    def test_other_uses_of_the_word_are_accepted(self) -> None:
        self.assertEqual(violations("```console\n$ quartet queue create retry --retry-max-ms 9\n```\n"), [])
