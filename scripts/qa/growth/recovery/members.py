"""Grows a replica group from one node to three, while clients write to it."""

import hashlib
import os
import time

from qa.growth.client import Client, concurrently
from qa.growth.cost import KIB, MIB, format_seconds
from qa.growth.recovery.figures import report, timed
from qa.growth.recovery.load import writing
from qa.growth.run import PORTS, Fault, Run
from qa.growth.server import Server
from qa.servers import Response, wait_until

MAX_WRITE_SECONDS = 1

MEMBERS = "/v1/replication/members"
VALUE_BYTES = 128 * KIB
WRITERS = 2
WRITE_PAUSE_SECONDS = 0.01
TIMEOUT_SECONDS = 180


def add_member(run: Run, primary: Client, name: str) -> Server:
    """Returns when the new member votes."""
    port = next(PORTS)
    primary.call("POST", MEMBERS, {"name": name, "peer_url": f"http://127.0.0.1:{port + 1}"})
    settings = ['replication.role = "replica"']
    for member in primary.call("GET", MEMBERS).json()["members"]:
        settings += ["[[replication.members]]", *(f'{key} = "{member[key]}"' for key in ("name", "url", "peer_url"))]
    server = run.launch("replica", name, port, settings)
    server.wait_until_ready(TIMEOUT_SECONDS)

    def all_vote() -> bool:
        return all(member["role"] != "learner" for member in primary.call("GET", MEMBERS).json()["members"])

    wait_until(f"{name} votes", all_vote, TIMEOUT_SECONDS)
    return server


def verify(member: Server, digests: dict[str, bytes]) -> None:
    paths = list(digests)

    def verify_value(number: int) -> None:
        path = paths[number]
        value = member.client.call("GET", f"{path}?consistency=eventual").body
        if hashlib.sha256(value).digest() != digests[path]:
            raise Fault(f"{member.node.name} has another value at {path}")

    concurrently(len(paths), verify_value, threads=4)


def grow_to_three(run: Run) -> None:
    primary = run.single_node("replica")
    digests: dict[str, bytes] = {}
    failures: list[Response] = []

    def store(number: int) -> None:
        path = f"/v1/kv/stored/{number:08}"
        value = os.urandom(VALUE_BYTES)
        primary.client.call("PUT", path, value)
        digests[path] = hashlib.sha256(value).digest()

    def write_once(number: int) -> None:
        path = f"/v1/kv/written/{number:08}"
        value = os.urandom(256)
        response = primary.client.attempt("PUT", path, value)
        if 200 <= response.status < 300:
            digests[path] = hashlib.sha256(value).digest()
        else:
            failures.append(response)

    with timed(run, "fill the node"):
        concurrently(run.size * MIB // VALUE_BYTES, store, threads=8)
    # The node closes idle connections, and a write on such a connection would count as failed.
    primary.client.close()
    with writing(write_once, WRITERS, WRITE_PAUSE_SECONDS) as load:
        with timed(run, "grow to three nodes"):
            added = [add_member(run, primary.client, name) for name in ("n2", "n3")]
        time.sleep(2 * MAX_WRITE_SECONDS)
    first_failure = f", first with {failures[0].status} {failures[0].body[:200]!r}" if failures else ""
    report(run, "failed writes", f"{len(failures)} of {len(load.latencies):,}{first_failure}", passes=not failures)
    slowest = max(load.latencies)
    report(run, "slowest write", format_seconds(slowest), passes=slowest <= MAX_WRITE_SECONDS)

    with timed(run, "verify the new members"):
        primary.client.call("PUT", "/v1/kv/last?ack=all", b"last")
        for member in added:
            verify(member, digests)
