"""Checks how the candidate's indexes move, since their values differ from Consul's."""

from collections.abc import Iterator
from dataclasses import replace
from http.client import HTTPConnection
from typing import Any

from .client import Client
from .compare import Difference
from .messages import Request, Response


class Watch:
    """Follows one query, and keeps a blocking query for its next change in flight."""

    def __init__(self, client: Client, query: Request) -> None:
        self.client = client
        self.query = query
        self.subject = client.resolve(query.subject or "")
        self.previous: Response | None = None
        self.waiter: HTTPConnection = client.connect()
        self.waits_after: int | None = None

    def observe(self, current: Response, write: Request | None) -> Iterator[Difference]:
        """Checks the query's response after `write`."""
        if (subject := self.client.resolve(self.query.subject or "")) != self.subject:
            # The session has just been created, so the query has a new path.
            self.waiter.close()
            self.subject, self.previous, self.waits_after = subject, None, None
        previous, self.previous = self.previous, current
        if current.index is None:
            return
        if current.index < 1:
            yield Difference(self.query, "index is positive", 1, current.index)
        if previous is not None and previous.index is not None:
            has_changed = (previous.status, previous.body) != (current.status, current.body)
            if current.index < previous.index:
                yield Difference(self.query, "index never decreases", previous.index, current.index)
            elif current.index == previous.index and has_changed:
                yield Difference(self.query, "index rises with a change", previous.index + 1, current.index)
            elif current.index > previous.index and write is not None and write.is_no_op:
                yield Difference(self.query, "index stays without a change", previous.index, current.index)
            elif has_changed:
                yield from self.finish_waiting()
        if self.waits_after is None:
            options = tuple(pair for pair in self.query.parameters if pair[0] not in ("index", "wait"))
            blocking = (*options, ("index", str(current.index)), ("wait", "10m"))
            self.client.write(self.waiter, replace(self.query, parameters=blocking))
            self.waits_after = current.index

    def finish_waiting(self) -> Iterator[Difference]:
        index, self.waits_after = self.waits_after, None
        if index is None:
            return
        try:
            returned = self.client.read(self.waiter).index
        except TimeoutError:
            self.waiter.close()
            returned = None
        if returned is None or returned <= index:
            yield Difference(self.query, "blocking query returns a higher index after a change", index + 1, returned)


class KeyIndexes:
    """Requires that the indexes of each key correspond one to one with Consul's."""

    def __init__(self) -> None:
        self.by_consul: dict[tuple[str, int], int] = {}
        self.by_candidate: dict[tuple[str, int], int] = {}

    def observe(self, request: Request, consul: Response, candidate: Response) -> Iterator[Difference]:
        expected, actual = entries(request, consul), entries(request, candidate)
        if [entry["Key"] for entry in expected] != [entry["Key"] for entry in actual]:
            return
        for left, right in zip(expected, actual, strict=True):
            for field in ("CreateIndex", "ModifyIndex"):
                paired = self.by_consul.setdefault((left["Key"], left[field]), right[field])
                reverse = self.by_candidate.setdefault((left["Key"], right[field]), left[field])
                if (paired, reverse) != (right[field], left[field]):
                    yield Difference(request, f"index {field} moves as in Consul", left, right)
        is_single_key = request.endpoint == "kv" and actual and not request.has("recurse")
        if is_single_key and candidate.index != actual[0]["ModifyIndex"]:
            yield Difference(request, "index of a key is its ModifyIndex", actual[0]["ModifyIndex"], candidate.index)


def entries(request: Request, response: Response) -> list[dict[str, Any]]:
    if request.endpoint == "txn" and response.status == 200:
        return [result["KV"] for result in response.body["Results"] or []]
    if request.endpoint == "kv" and isinstance(response.body, list) and not request.has("keys"):
        return response.body
    return []
