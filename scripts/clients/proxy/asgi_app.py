"""The application that uvicorn serves. node_app.mjs has the same HTTP operations."""

import asyncio
import hashlib
import json
from collections import Counter
from collections.abc import Awaitable, Callable
from typing import Any
from urllib.parse import parse_qsl

Message = dict[str, Any]
Receive = Callable[[], Awaitable[Message]]
Send = Callable[[Message], Awaitable[None]]

HEADERS = [(b"set-cookie", b"a=1"), (b"set-cookie", b"b=2"), (b"x-trace-id", b"own"), (b"location", b"/v1/next")]
requests: Counter[bytes] = Counter()


async def app(scope: Message, receive: Receive, send: Send) -> None:
    """The query selects the behavior: `delay` before reading, then `status`, and `parts` of `size` bytes."""
    if scope["type"] == "websocket":
        return await echo_messages(scope, receive, send)
    query = {name: int(value) for name, value in parse_qsl(scope["query_string"].decode()) if value.isdigit()}
    await asyncio.sleep(query.get("delay", 0))
    digest, message = hashlib.sha256(), {"more_body": True}
    while message.get("more_body"):
        message = received = await receive()
        digest.update(received.get("body", b""))
    target = scope["raw_path"] + b"?" + scope["query_string"]
    requests[target] += 1
    headers = [*HEADERS, (b"content-type", b"text/event-stream" if "parts" in query else b"application/json")]
    await send({"type": "http.response.start", "status": query.get("status", 200), "headers": headers})
    for part in range(query.get("parts", 0)):
        await asyncio.sleep(query.get("gap", 0) if part else 0)
        await send({"type": "http.response.body", "body": b"x" * query.get("size", 1), "more_body": True})
    if "cut" in query:
        return
    seen = {"target": target.decode(), "sha256": digest.hexdigest(), "count": requests[target]}
    names = sorted({name.decode() for name, _ in scope["headers"]})
    body = b"" if "parts" in query else json.dumps(seen | {"headers": names}).encode()
    await send({"type": "http.response.body", "body": body})


async def echo_messages(scope: Message, receive: Receive, send: Send) -> None:
    await receive()
    await send({"type": "websocket.accept", "subprotocol": next(iter(scope["subprotocols"]), None)})
    while (message := await receive())["type"] == "websocket.receive":
        if message.get("text") == "close":
            return await send({"type": "websocket.close", "code": 4001})
        await send(message | {"type": "websocket.send"})
