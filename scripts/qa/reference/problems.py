"""The reference of problem codes."""

from qa import ROOT, rust_source
from qa.reference import markdown

INTRODUCTION = """
The native APIs return every error as an RFC 9457 problem document (`application/problem+json`). Programs should match
on `code`, which is stable. `detail` is written for people and may change. `trace_id` identifies the request in logs and
traces. The etcd, SQS and Durable Streams APIs use the error formats of their protocols.

A write has one of three outcomes: applied, not applied, or unknown. After `504 indeterminate`, a timeout or a lost
connection, the outcome is unknown: retry with the same `Idempotency-Key`. Responses with status 429 or 503 include a
`Retry-After` header.
"""


def page() -> str:
    rows = [
        (f"`{problem.code}`", str(problem.status), problem.description or f"{problem.title}.")
        for problem in rust_source.problems(ROOT)
    ]
    header = markdown.header("Problem codes", "crates/api/src/problem.rs", INTRODUCTION)
    return header + "\n" + markdown.table(("Code", "Status", "Meaning"), rows)
