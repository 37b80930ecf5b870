"""The base of the workloads that use the native HTTP APIs."""

from collections.abc import Iterator
from functools import cached_property
from typing import Any

import httpx
from httpx_sse import connect_sse

from ..load import REQUEST_TIMEOUT_SECONDS, Reader, Workload

TRANSIENT_STATUSES = (502, 503, 504)


class UnavailableError(Exception):
    """The server has responded with a status after which a client retries."""


def check_status(response: httpx.Response) -> None:
    if response.is_success:
        return
    message = f"{response.request.method} {response.url} returned {response.status_code}: {response.read()!r}"
    if response.status_code in TRANSIENT_STATUSES:
        raise UnavailableError(message)
    raise AssertionError(message)


class RestWorkload(Workload):
    transient_errors: tuple[type[Exception], ...] = (httpx.TransportError, UnavailableError)
    path_prefix = ""
    """The prefix under which a gateway serves the API."""

    def prepare(self) -> None:
        """A key-value store needs no objects."""

    @cached_property
    def http(self) -> httpx.Client:
        return httpx.Client(
            headers={"authorization": f"Bearer {self.token}"},
            timeout=REQUEST_TIMEOUT_SECONDS,
            event_hooks={"response": [check_status]},
            trust_env=False,
        )

    def url(self, address: str, path: str) -> str:
        return f"http://{address}{self.path_prefix}{path}"

    def idempotency_key(self, number: int) -> dict[str, str]:
        return {"idempotency-key": f"{self.name}-{number}"}

    def read_events(self, reader: Reader, path: str) -> Iterator[Any]:
        """Yields the JSON of each server-sent event that has data, and resumes with `Last-Event-ID`."""
        headers = {} if reader.position is None else {"last-event-id": reader.position}
        with connect_sse(self.http, "GET", self.url(reader.address, path), headers=headers) as source:
            for event in source.iter_sse():
                reader.position = event.id or reader.position
                if event.data:
                    yield event.json()

    def read_pages(self, address: str, path: str, field: str) -> Iterator[Any]:
        """Yields the items of a listing. `path` must have a query."""
        page = self.http.get(self.url(address, path)).json()
        yield from page[field]
        while "cursor" in page:
            page = self.http.get(self.url(address, f"{path}&cursor={page['cursor']}")).json()
            yield from page[field]
