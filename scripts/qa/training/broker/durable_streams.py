"""The Durable Streams protocol."""

from functools import partial

from .. import payloads
from ..driver import Client, expect, retry
from ..http1 import EventStream, Http1
from ..plan import Load


async def appends_and_reads(client: Client) -> None:
    http = Http1(client)
    path = f"/streams/chat/{client.name}"
    created = await retry(partial(http.call, "PUT", path, b"", payloads.JSON_CONTENT))
    offset = created.headers["stream-next-offset"]
    stream = EventStream(client, client.node(1), f"{path}?offset={offset}&live=sse")
    for number in client.rounds:
        message = payloads.document(client.random)
        await http.call("POST", path, message, payloads.JSON_CONTENT)
        mode = "&live=long-poll" if number % 2 else ""
        response = await http.call("GET", f"{path}?offset={offset}{mode}")
        expect(f"the number of new messages in {path}", len(response.json()), 1)
        offset = response.headers["stream-next-offset"]
        stream.skip_past(b"event: data")


LOADS = [Load("durable-streams", appends_and_reads, 2_400, clients=12)]
