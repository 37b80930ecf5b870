"""The broker's native API."""

import queue
import threading
from collections.abc import Iterator, Sequence
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from ..history import Guarantee
from ..load import Reader
from .rest import RestWorkload

ACK_DEADLINE_SECONDS = 5
POLL_SECONDS = 2


class Destination(RestWorkload):
    """A topic or queue, which receives messages with idempotency keys."""

    collection = "topics"
    message_headers = {"x-key": "numbers"}

    @property
    def path(self) -> str:
        return f"/v1/{self.collection}/{self.name}"

    def prepare(self) -> None:
        self.put(self.path, self.settings())

    def settings(self) -> dict[str, object]:
        return {}

    def put(self, path: str, settings: dict[str, object]) -> None:
        self.http.put(self.url(self.addresses[0], path), json=settings)

    def write(self, address: str, number: int) -> None:
        headers = self.idempotency_key(number) | self.message_headers
        self.http.post(self.url(address, f"{self.path}/messages"), json=number, headers=headers)

    def receive_and_ack(self, address: str, path: str) -> Iterator[int]:
        batch = self.http.post(self.url(address, f"{path}/receive"), json={"max": 10, "wait_seconds": POLL_SECONDS})
        messages = batch.json()["messages"]
        for message in messages:
            yield message["data"]
        if messages:
            ack_ids = [message["ack_id"] for message in messages]
            self.http.post(self.url(address, f"{path}/ack"), json={"ack_ids": ack_ids})


class Topic(Destination):
    """Read as server-sent events."""

    def read(self, reader: Reader) -> Iterator[int]:
        for message in self.read_events(reader, f"{self.path}/messages?from=earliest"):
            yield int(message["data"])


class Queue(Destination):
    collection = "queues"
    message_headers = {}
    guarantee = Guarantee.AT_LEAST_ONCE
    is_consuming = True

    def settings(self) -> dict[str, object]:
        return {"ack_deadline_seconds": ACK_DEADLINE_SECONDS}

    def read(self, reader: Reader) -> Iterator[int]:
        return self.receive_and_ack(reader.address, self.path)


class Subscription(Destination):
    """Competing consumers of a subscription that is ordered by key."""

    guarantee = Guarantee.AT_LEAST_ONCE_IN_ORDER
    is_consuming = True

    def prepare(self) -> None:
        super().prepare()
        self.subscription = f"{self.path}/subscriptions/readers"
        self.put(self.subscription, {"ordered_by_key": True, "ack_deadline_seconds": ACK_DEADLINE_SECONDS})

    def read(self, reader: Reader) -> Iterator[int]:
        return self.receive_and_ack(reader.address, self.subscription)


class Webhook(Destination):
    """A push subscription that is ordered by key."""

    guarantee = Guarantee.AT_LEAST_ONCE_IN_ORDER
    is_consuming = True

    def prepare(self) -> None:
        super().prepare()
        deliveries: queue.Queue[int] = queue.Queue()

        class Receiver(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                deliveries.put(int(self.rfile.read(int(self.headers["content-length"]))))
                self.send_response(204)
                self.end_headers()

            def log_message(self, *_arguments: object) -> None:
                pass

        self.deliveries = deliveries
        server = ThreadingHTTPServer(("127.0.0.1", 0), Receiver)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        push = {"url": f"http://127.0.0.1:{server.server_port}/"}
        self.put(f"{self.path}/subscriptions/receiver", {"ordered_by_key": True, "push": push})

    def reader_addresses(self) -> Sequence[str]:
        return ["the receiver"]

    def read(self, reader: Reader) -> Iterator[int]:
        with suppress(queue.Empty):
            while True:
                yield self.deliveries.get_nowait()
