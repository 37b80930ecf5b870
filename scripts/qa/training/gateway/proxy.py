"""Requests through the routes of an application, over HTTP/1.1, HTTP/2 and WebSockets."""

from base64 import b64encode
from random import Random

from .. import payloads
from ..driver import Client, expect, next_turn
from ..http1 import Headers, Http1
from ..http2 import Http2
from ..plan import Load
from ..upstream import encode_chunks
from .routes import HOST, ORIGIN

PLAIN_ROUTES = ("app", "app", "assets", "api", "inventory")
POLICY_ROUTES = ("limited", "limited", "metered", "hashed", "hedged", "sticky", "legacy")
PATHS = ("", "/users/4711", "/catalog/products/tea/reviews", "/static/js", "/v2/orders/2026-09-15")
QUERIES = ("", "", "", "?page=2&sort=price", "?q=green%20tea")
SMALL_SIZES = (2, 17, 60, 130, 310, 520, 900, 1400, 2700, 6100)
LARGE_SIZES = (20_000, 48_000, 110_000, 400_000)
CONCURRENT_STREAMS = 8
# One request in this many needs a retry, which is within the retry budget.
RETRY_INTERVAL = 12


def client_headers(client: Client) -> Headers:
    if client.index % 8 == 2:
        return {**payloads.BROWSER_HEADERS, "Host": HOST}
    if client.index % 8 == 3:
        return payloads.BROWSER_HEADERS
    headers = client.random.choice(payloads.API_CLIENT_HEADERS)
    if client.index % 8 == 4:
        return headers | {"X-Forwarded-For": f"203.0.113.{client.index}", "X-Forwarded-Proto": "https"}
    if client.index % 16 == 5:
        return headers | {"X-Canary": "1"}
    return headers


def connect(client: Client) -> Http1:
    return Http1(client, headers=client_headers(client))


def target(random: Random, route: str, last_segment: str) -> str:
    return f"/{route}{random.choice(PATHS)}/{last_segment}{random.choice(QUERIES)}"


async def download(http: Http1, route: str, size: int, headers: Headers | None = None) -> None:
    framing = "chunked" if http.random.random() < 0.1 else "bytes"
    response = await http.call("GET", target(http.random, route, f"{framing}-{size}"), headers=headers)
    expect("the size of the response", len(response.body), size)


async def upload(http: Http1, route: str, body: bytes) -> None:
    method = http.random.choice(("POST", "POST", "PUT"))
    response = await http.call(method, target(http.random, route, "orders"), body, payloads.JSON_CONTENT)
    expect("the upstream's response", response.body, b'{"received":%d}' % len(body))


async def gets(client: Client) -> None:
    http = connect(client)
    for _ in client.rounds:
        await download(http, client.random.choice(PLAIN_ROUTES), client.random.choice(SMALL_SIZES))


async def posts(client: Client) -> None:
    http = connect(client)
    for _ in client.rounds:
        await upload(http, client.random.choice(PLAIN_ROUTES), payloads.document(client.random))


async def large_bodies(client: Client) -> None:
    http = connect(client)
    for _ in client.rounds:
        await download(http, "app", client.random.choice(LARGE_SIZES))
        await download(http, "api", client.random.choice(LARGE_SIZES))
        await upload(http, "app", payloads.bulk_value(client.random) * client.random.randint(1, 12))


async def chunked_uploads(client: Client) -> None:
    http = connect(client)
    for _ in client.rounds:
        http.send("POST", "/app/uploads", headers={"Transfer-Encoding": "chunked"})
        http.socket.sendall(encode_chunks(payloads.bulk_value(client.random)))
        await http.receive()


async def short_connections(client: Client) -> None:
    for _ in client.rounds:
        http = connect(client)
        await download(http, "app", client.random.choice(SMALL_SIZES))
        http.close()


async def policies(client: Client) -> None:
    http = Http1(client, headers={"User-Agent": "okhttp/4.12.0", "Origin": ORIGIN})
    for _ in client.rounds:
        user = {"X-User": f"user-{client.random.randrange(500)}"}
        await download(http, client.random.choice(POLICY_ROUTES), client.random.choice(SMALL_SIZES), user)


async def adaptive_limit(client: Client) -> None:
    http = Http1(client, headers={})
    for _ in client.rounds:
        await download(http, "adaptive", client.random.choice(SMALL_SIZES))


async def retries(client: Client) -> None:
    http = Http1(client, headers={})
    for _ in client.rounds:
        for _ in range(RETRY_INTERVAL - 1):
            await download(http, "retried", client.random.choice(SMALL_SIZES))
        await http.call("GET", "/retried/flaky")


async def compression(client: Client) -> None:
    http = Http1(client, headers=payloads.BROWSER_HEADERS)
    for _ in client.rounds:
        response = await http.call("GET", f"/compressed/bytes-{client.random.choice((1400, 2700))}")
        expect("the content encoding", response.headers.get("content-encoding"), "gzip")


async def http2_requests(client: Client) -> None:
    """Half of the clients multiplex their requests."""
    http = Http2(client)
    random = client.random
    headers = {name.lower(): value for name, value in client_headers(client).items()}
    headers.pop("connection", None)
    http.authority = headers.pop("host", http.authority)
    for _ in client.rounds:
        streams = []
        sizes = []
        for _ in range(CONCURRENT_STREAMS if client.index % 2 else 1):
            route = random.choice(PLAIN_ROUTES)
            if random.random() < 0.2:
                body = payloads.document(random)
                content = {"content-type": "application/json", "content-length": str(len(body))}
                streams.append(http.request("POST", f"/{route}/orders", headers | content, body))
                sizes.append(len(b'{"received":%d}' % len(body)))
            else:
                size = random.choice(LARGE_SIZES if random.random() < 0.01 else SMALL_SIZES)
                streams.append(http.request("GET", target(random, route, f"bytes-{size}"), headers))
                sizes.append(size)
        bodies = await http.responses(streams)
        expect("the sizes of the responses", [len(body) for body in bodies], sizes)


async def websockets(client: Client) -> None:
    http = Http1(client, headers={"Connection": "Upgrade", "Upgrade": "websocket", "Sec-WebSocket-Version": "13"})
    http.send("GET", "/app/socket", headers={"Sec-WebSocket-Key": b64encode(client.random.randbytes(16)).decode()})
    expect("the status of the upgrade", http.read_head().status, 101)
    final_text_frame = 0x81
    masked = 0x80
    masking_key = bytes(4)
    for _ in client.rounds:
        message = payloads.text(client.random)[:125].encode()
        frame = bytes([final_text_frame, masked | len(message)]) + masking_key + message
        http.socket.sendall(frame)
        await next_turn()
        expect("the echoed frame", http.input.read(len(frame)), frame)


LOADS = [
    Load("http1-get", gets, 70_000, clients=56),
    Load("http1-get-few-clients", gets, 8_000, clients=4),
    Load("http1-post", posts, 24_000, clients=40),
    Load("http1-large", large_bodies, 1_500, clients=12),
    Load("http1-chunked", chunked_uploads, 1_500, clients=8),
    Load("http1-connect", short_connections, 2_500, clients=8),
    Load("http2", http2_requests, 9_000, clients=16),
    Load("policies", policies, 16_000),
    # The limit can shrink to one request on a loaded machine, and would then reject a second client.
    Load("adaptive-limit", adaptive_limit, 2_000, clients=1),
    Load("retries", retries, 400),
    Load("compression", compression, 400, clients=8),
    Load("websockets", websockets, 8_000, clients=16),
]
