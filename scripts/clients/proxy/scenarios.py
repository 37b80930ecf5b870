"""The calls that every lane makes, with their expected results."""

import hashlib
import os
import random
import socket
import subprocess
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import Any

import grpc

from .clients import Chat, channel, close_code, echoes, ending, request, seen, tls_context, websocket
from .lanes import Lane

LONG_SECONDS = 130
# The gateway frees the buffers of an idle connection within 3.75 s.
IDLE_SECONDS = 5
UPLOAD = random.Random(1).randbytes(12_000_000)
UPLOAD_HASH = hashlib.sha256(UPLOAD).hexdigest()
ADDED = [
    "via",
    "x-attempt",
    "x-deadline-ms",
    "x-forwarded-for",
    "x-forwarded-host",
    "x-forwarded-port",
    "x-forwarded-proto",
    "x-real-ip",
]


@dataclass
class Scenario:
    name: str
    run: Callable[[Lane], object]
    expected: object
    """The result of a direct call, and of a call through the gateway unless `difference` is set."""
    difference: tuple[object, str] | None = None
    """The result through the gateway, and the words of the reference that state it."""


def response_headers(app: str, lane: Lane) -> object:
    response = request(lane, app, "/?status=302")
    return response.status, [response.getheader(name) for name in ("set-cookie", "x-trace-id", "location")]


def added_headers(app: str, lane: Lane) -> object:
    return sorted(set(seen(request(lane, app, "/?a"), "headers")) - {"host", "accept-encoding", "connection"})


def field(target: str, name: str, app: str, lane: Lane) -> object:
    value = seen(request(lane, app, target), name)
    return value.removeprefix(f"/{app}") if isinstance(value, str) else value


def upload(query: str, app: str, lane: Lane) -> object:
    return seen(request(lane, app, f"/?{query}", UPLOAD), "sha256") == UPLOAD_HASH


def slow_upload(pause: float, app: str, lane: Lane) -> object:
    def chunks() -> Iterator[bytes]:
        for start in range(0, len(UPLOAD), 4_000_000):
            time.sleep(pause if start else 0)
            yield UPLOAD[start : start + 4_000_000]

    return seen(request(lane, app, "/?a", chunks()), "sha256") == UPLOAD_HASH


def download(query: str, pause: float, app: str, lane: Lane) -> object:
    response = request(lane, app, f"/?{query}")
    time.sleep(pause)
    return ending(response)


def curl_download(query: str, app: str, lane: Lane) -> object:
    """curl chooses HTTP/2 if a TLS server offers it."""
    command = ["curl", "-s", "--limit-rate", "4M", "--cacert", lane.certificate, lane.url(app, f"/{app}/?{query}")]
    result = subprocess.run(command, capture_output=True, check=False)
    return "cut" if result.returncode else f"{len(result.stdout)} bytes"


def curl_with_pauses(lane: Lane) -> object:
    """Returns the size of each response and the number of connections. Node.js closes one after 5 s."""
    url = lane.url("node", "/node/?parts=1&size=[100000-300000:100000]")
    command = ["curl", "-s", "--rate", "20/m", "-o", os.devnull, "-w", "%{size_download} %{num_connects} "]
    result = subprocess.run([*command, "--cacert", lane.certificate, url], capture_output=True, check=True)
    numbers = [int(word) for word in result.stdout.split()]
    return numbers[::2], sum(numbers[1::2])


def cut_http10(app: str, lane: Lane) -> object:
    connection = socket.create_connection(("127.0.0.1", lane.port(app)), timeout=60)
    if context := tls_context(lane):
        connection = context.wrap_socket(connection, server_hostname="localhost", suppress_ragged_eofs=False)
    with connection:
        connection.sendall(f"GET /{app}/?parts=2&cut=1 HTTP/1.0\r\nhost: localhost\r\n\r\n".encode())
        try:
            while connection.recv(4096):
                pass
        except OSError:
            return "cut"
    return "closed"


def websocket_messages(lane: Lane) -> object:
    with websocket(lane) as connection:
        results = [echoes(connection, message) for message in ("grüß", b"", UPLOAD[:3_000_000])]
        for size in range(100_000, 700_000, 40_000):
            connection.send(UPLOAD[:size])
        for size in range(100_000, 700_000, 40_000):
            time.sleep(0.1)
            results.append(connection.recv(60) == UPLOAD[:size])
        connection.send("close")
        return connection.subprotocol, all(results), close_code(connection)


def quiet_websocket(lane: Lane) -> object:
    with websocket(lane) as connection:
        time.sleep(LONG_SECONDS)
        return echoes(connection, "still there")


def grpc_messages(messages: list[bytes], lane: Lane) -> object:
    chat = Chat(channel(lane))
    return all([chat.echoes(message) for message in messages]), chat.finish(), dict(chat.call.trailing_metadata())


def grpc_calls_with_pauses(lane: Lane) -> object:
    """Returns the results of calls on one channel, and whether it has ever lost its connection."""
    states: list[grpc.ChannelConnectivity] = []
    with channel(lane) as shared:
        shared.subscribe(states.append)
        method: Any = shared.unary_unary("/test.Echo/Metadata")
        results = []
        for number, size in enumerate((100, 3_000_000, 100, 3_000_000)):
            time.sleep(IDLE_SECONDS if number else 0)
            metadata = (("note", "repeated"), ("note", str(number % 2)))
            response, call = method.with_call(UPLOAD[:size], metadata=metadata, timeout=60)
            results.append(response == UPLOAD[:size] and call.trailing_metadata() == metadata)
        return results, states[states.index(grpc.ChannelConnectivity.READY) + 1 :] != []


def grpc_error(lane: Lane) -> object:
    chat = Chat(channel(lane))
    chat.echoes(b"fail")
    return chat.finish(), chat.call.details()


def grpc_deadline(lane: Lane) -> object:
    chat = Chat(channel(lane), timeout=2)
    chat.echoes(b"sleep 5")
    return chat.finish()


def grpc_beside_paused_streams(lane: Lane) -> object:
    shared = channel(lane)
    paused = [Chat(shared) for _ in range(8)]
    for chat in paused:
        chat.echoes(b"flood")
    time.sleep(3)
    results = [Chat(on, timeout=60).echoes(UPLOAD[:1_000_000]) for on in (shared, channel(lane))]
    shared.close()
    return results


def git_push_and_clone(lane: Lane) -> object:
    environment = os.environ | {"GIT_SSL_CAINFO": lane.certificate, "GIT_CONFIG_GLOBAL": os.devnull}

    def git(*arguments: str) -> None:
        identity = ["-c", "user.name=test", "-c", "user.email=test@example.com", "-c", "init.defaultBranch=main"]
        subprocess.run(
            ["git", *identity, *arguments], cwd=lane.directory, env=environment, check=True, capture_output=True
        )

    url = lane.url("node", "/git/served.git")
    git("init", "--bare", "served.git")
    git("clone", url, "first")
    (lane.directory / "first/file").write_bytes(UPLOAD)
    git("-C", "first", "add", "file")
    git("-C", "first", "commit", "-m", "Add a file")
    git("-C", "first", "push", "origin", "HEAD:main")
    git("clone", url, "second")
    return (lane.directory / "second/file").read_bytes() == UPLOAD


def http_scenarios(app: str) -> list[Scenario]:
    def scenario(
        name: str, run: Callable[[str, Lane], object], expected: object, difference: tuple[object, str] | None = None
    ) -> Scenario:
        return Scenario(f"{app}: {name}", partial(run, app), expected, difference)

    odd = "/a//b%5Cc%2Fd;e?q=%20&r=%61"
    return [
        scenario("response headers", response_headers, (302, ["a=1, b=2", "own", "/v1/next"])),
        scenario("added request headers", added_headers, [], (ADDED, "`x-attempt` and `x-deadline-ms`")),
        scenario("unusual target", partial(field, odd, "target"), odd),
        scenario("encoded letter", partial(field, "/%61?a", "target"), "/%61?a", ("/a?a", "`/%61` arrives as `/a`")),
        scenario("dot segment", partial(field, "/a/../b?a", "target"), "/a/../b?a", (400, "`..` segment gets 400")),
        scenario("attempts after 500", partial(field, "/?status=500", "count"), 1),
        scenario("attempts after 503", partial(field, "/?status=503", "count"), 1, (3, "is retried twice")),
        scenario("upload", partial(upload, "a"), True),
        scenario("slow chunked upload", partial(slow_upload, 1), True),
        scenario("paused download", partial(download, "parts=20&size=1000000", 2), "20000000 bytes"),
        scenario("slow curl", partial(curl_download, "parts=8&size=1000000"), "8000000 bytes"),
        scenario("cut response", partial(download, "parts=2&cut=1", 0), "cut"),
        scenario("cut response, curl", partial(curl_download, "parts=2&cut=1"), "cut"),
    ]


def quick() -> list[Scenario]:
    ok = (True, "OK", {"note": "own"})
    return [
        *http_scenarios("uvicorn"),
        *http_scenarios("node"),
        Scenario(
            "node: cut response, HTTP/1.0",
            partial(cut_http10, "node"),
            "closed",
            ("cut", "HTTP/1.0 client gets a reset"),
        ),
        Scenario("node: curl with pauses on one connection", curl_with_pauses, ([100_000, 200_000, 300_000], 1)),
        Scenario("WebSocket: messages to a slow client", websocket_messages, ("chat", True, 4001)),
        Scenario("gRPC: messages and trailers", partial(grpc_messages, [b"", b"a", UPLOAD[:4_000_000]] * 4), ok),
        Scenario("gRPC: calls with pauses on one connection", grpc_calls_with_pauses, ([True] * 4, False)),
        Scenario("gRPC: error status", grpc_error, ("NOT_FOUND", "100% missing")),
        Scenario("gRPC: deadline", grpc_deadline, "DEADLINE_EXCEEDED"),
        Scenario("gRPC: calls beside paused streams", grpc_beside_paused_streams, [True, True]),
        Scenario("git: push and clone of 12 MB", git_push_and_clone, True),
    ]


def long() -> list[Scenario]:
    sleep, ok = f"sleep {LONG_SECONDS}".encode(), (True, "OK", {"note": "own"})
    scenarios = [
        Scenario("WebSocket: long silence", quiet_websocket, True),
        Scenario("gRPC: long silence before the headers", partial(grpc_messages, [sleep]), ok),
        Scenario("gRPC: long silence between messages", partial(grpc_messages, [b"a", sleep]), ok),
    ]
    for app in ("uvicorn", "node"):
        events, large = f"parts=2&gap={LONG_SECONDS}", "parts=30&size=1000000"
        scenarios += [
            Scenario(f"{app}: upload that is read late", partial(upload, f"delay={LONG_SECONDS}", app), True),
            Scenario(f"{app}: upload with long pauses", partial(slow_upload, LONG_SECONDS / 2, app), True),
            Scenario(f"{app}: long gap between events", partial(download, events, 0, app), "2 bytes"),
            Scenario(
                f"{app}: download with a long pause", partial(download, large, LONG_SECONDS, app), "30000000 bytes"
            ),
        ]
    return scenarios
