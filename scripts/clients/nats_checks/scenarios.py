"""The scenarios of the differential test. Each returns a transcript, which must be the same on both systems."""

import random
import uuid
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any

from qa.compatibility.protocols import nats
from qa.servers import wait_until

from .servers import Servers

STEPS = 300
TOKENS = ["a", "b", "ü/$"]
GROUPS = ["red", "blue"]
LOGINS: list[dict[str, Any]] = [{}, {}, {}, {"echo": False}, {"headers": False, "no_responders": False}, {}]
HEADER_BLOCKS = [
    nats.header_block(),
    nats.header_block(("Tag", "a"), ("Tag", "b"), ("lower", "ü")),
    b"NATS/1.0 100 Idle Heartbeat\r\nPadded:   value  \r\n\r\n",
]
LOGIN = b'CONNECT {"verbose":false,"protocol":1,"headers":true,"no_responders":true}\r\n'

# Each is sent on a new connection.
CONVERSATIONS = {
    "lower case and tabs": LOGIN + b"sub\ta \t 1\r\npub  a\t\t2\r\nhi\r\nUnSub 1\r\nPub a 0\r\n\r\n",
    "root wildcard": LOGIN + b"SUB > 1\r\nPUB a 0\r\n\r\nPUB a.b.c 0\r\n\r\n",
    "single wildcard": LOGIN + b"SUB * 1\r\nPUB a 0\r\n\r\nPUB a.b 0\r\n\r\n",
    "wildcard characters within a token": LOGIN + b"SUB a*.b> 1\r\nPUB ax.bx 0\r\n\r\nPUB a*.b> 0\r\n\r\n",
    "wildcard as a subject": LOGIN + b"SUB a.b 1\r\nSUB a.* 2\r\nPUB a.* 0\r\n\r\n",
    "empty header block": LOGIN + b"SUB a 1\r\nHPUB a 0 2\r\nhi\r\n",
    "payload with line ends": LOGIN + b"SUB a 1\r\nPUB a reply 8\r\n\r\nPING\r\n\r\n",
    "unknown sid": LOGIN + b"UNSUB 9\r\nUNSUB 9 1\r\n",
    "sid used twice": LOGIN + b"SUB a 1\r\nSUB b 1\r\nPUB a 0\r\n\r\nPUB b 0\r\n\r\n",
    "sid used again": LOGIN + b"SUB a x\r\nUNSUB x 1\r\nPUB a 0\r\n\r\nSUB b x\r\nPUB a 0\r\n\r\nPUB b 0\r\n\r\n",
    "limit already reached": LOGIN + b"SUB a 1\r\nPUB a 0\r\n\r\nUNSUB 1 1\r\nPUB a 0\r\n\r\n",
    "limit of zero": LOGIN + b"SUB a 1\r\nUNSUB 1 0\r\nPUB a 0\r\n\r\n",
    "no responders": LOGIN + b"SUB reply 1\r\nPUB a reply 0\r\n\r\n",
    "no responders without an inbox": LOGIN + b"PUB a reply 0\r\n\r\n",
    "no responders not requested": b'CONNECT {"verbose":false,"headers":true}\r\nSUB reply 1\r\nPUB a reply 0\r\n\r\n',
    "no responders without headers": b'CONNECT {"verbose":false,"no_responders":true}\r\n',
    "verbose": b'CONNECT {"verbose":true}\r\nSUB a 1\r\nPUB b 0\r\n\r\nUNSUB 1\r\nPONG\r\n',
    "no CONNECT": b"SUB a 1\r\nPUB b 0\r\n\r\n",
    "empty token in a pattern": LOGIN + b"SUB a..b 1\r\nSUB .a 2\r\nSUB a. 3\r\n",
    "token after the full wildcard": LOGIN + b"SUB a.>.b 1\r\n",
    "unknown operation": LOGIN + b"HELLO\r\n",
    "payload beyond the limit": LOGIN + b"PUB a 100000000\r\n",
    "control line beyond the limit": LOGIN + b"SUB " + b"a" * 5000 + b" 1\r\n",
}
# nats-server closes the connection after these, with or without an error.
MALFORMED = {
    "CONNECT without JSON": b"CONNECT {\r\n",
    "SUB without a sid": LOGIN + b"SUB a\r\n",
    "PUB without a size": LOGIN + b"PUB a\r\n",
    "negative size": LOGIN + b"PUB a -1\r\n",
    "payload longer than its size": LOGIN + b"PUB a 1\r\nabc\r\n",
    "headers longer than the message": LOGIN + b"HPUB a 13 12\r\nNATS/1.0\r\n\r\n\r\n",
}


def converse(servers: Servers, commands: bytes) -> list[nats.Message | str]:
    """Returns all that the server sends, up to the reply to a final PING or the end of the connection."""
    received: list[nats.Message | str] = []
    with nats.dial(servers.port()) as connection, suppress(ConnectionError):
        connection.stream.sendall(commands + b"PING\r\n")
        while "PONG" not in received:
            received.append(connection.read())
    return received


@dataclass
class Client:
    connection: nats.Connection
    login: dict[str, Any]
    inbox: str
    groups: dict[str, str] = field(default_factory=dict)
    """The queue group of each subscription, by its sid. That of a plain subscription is empty."""


class RandomClients:
    """Clients on all servers, which make seeded subscriptions and publishes.

    Every generated pattern has at least two tokens. It therefore matches neither an inbox nor a marker, which have one.
    """

    def __init__(self, servers: Servers, seed: int, stack: ExitStack) -> None:
        self.random = random.Random(seed)
        self.unsubscribed: set[str] = set()
        self.clients = []
        for index, login in enumerate(LOGINS):
            connection = stack.enter_context(nats.connect(servers.port(index % servers.size), **login))
            self.clients.append(Client(connection, login, f"inbox-{index}"))
            connection.subscribe(f"inbox-{index}", "inbox")
            connection.subscribe("end-of-step", "marker")
            connection.flush()
        self.probes = [stack.enter_context(nats.connect(servers.port(index))) for index in range(servers.size)]
        for probe in self.probes:
            probe.subscribe(f"inbox-{id(probe)}", "inbox")
        self.await_interest()

    def await_interest(self) -> None:
        """Waits until each server knows the interest of all others, which arrives in the order of its changes."""
        for subscriber in self.probes:
            marker = f"marker-{uuid.uuid4().hex}"
            subscriber.subscribe(marker, marker)
            subscriber.flush()
            for publisher in set(self.probes) - {subscriber}:
                wait_until("a subscription is known", partial(has_interest, publisher, marker))
            subscriber.unsubscribe(marker)

    def subject(self) -> list[str]:
        return self.random.choices(TOKENS, k=self.random.randint(2, 3))

    def subscribe(self, client: Client) -> str:
        tokens = [self.random.choice(["*", token, token]) for token in self.subject()]
        if self.random.random() < 0.2:
            tokens[-1] = ">"
        sid = f"s{self.random.getrandbits(32)}"
        client.groups[sid] = self.random.choice(["", "", *GROUPS])
        client.connection.subscribe(".".join(tokens), sid, client.groups[sid])
        return f"SUB {'.'.join(tokens)} {client.groups[sid]} {sid}"

    def unsubscribe(self, client: Client) -> str:
        sid = self.random.choice(list(client.groups) or ["unknown"])
        # With a limit, the lifetime of a member would depend on the server's random choices.
        limit = None if client.groups.pop(sid, "") else self.random.choice([None, 1, 2, 5])
        self.unsubscribed.add(sid)
        self.send_unsubscribe(client, sid, limit)
        return f"UNSUB {sid} {limit}"

    def send_unsubscribe(self, client: Client, sid: str, limit: int | None) -> None:
        client.connection.unsubscribe(sid, limit)

    def publish(self, client: Client) -> str:
        subject = ".".join(self.subject())
        reply = self.random.choice(["", client.inbox])
        headers = self.random.choice([b"", *HEADER_BLOCKS]) if client.login.get("headers", True) else b""
        payload = self.random.randbytes(self.random.choice([0, 1, 20]))
        client.connection.publish(subject, payload, reply, headers)
        return f"PUB {subject} {reply} {headers!r} {payload!r}"

    def collect(self, actor: Client) -> list[tuple[str, nats.Message]]:
        """Returns the deliveries that the actor's last command has caused, each with its receiver."""
        actor.connection.publish("end-of-step")
        deliveries = []
        for client in [actor, *(other for other in self.clients if other is not actor)]:
            messages = []
            while client is not actor and (message := client.connection.receive()).sid != "marker":
                messages.append(message)
            for message in messages + client.connection.flush():
                if group := client.groups.get(message.sid):
                    # Any member may receive it, also one that does not support headers.
                    deliveries.append((f"group {group}", replace(message, sid="", headers=b"")))
                elif message.sid != "marker":
                    deliveries.append((client.inbox, message))
        return sorted(deliveries)

    def steps(self) -> Iterator[tuple[str, object]]:
        for _ in range(STEPS):
            client = self.random.choice(self.clients)
            (action,) = self.random.choices([self.subscribe, self.unsubscribe, self.publish], weights=[2, 2, 5])
            command = action(client)
            received = self.collect(client)
            yield f"{client.inbox}: {command}", received
            # A publish changes the interest too, if a subscription reaches its limit.
            if action != self.publish or any(message.sid in self.unsubscribed for _, message in received):
                self.await_interest()


def has_interest(publisher: nats.Connection, subject: str) -> bool:
    publisher.publish(subject, reply=f"inbox-{id(publisher)}")
    return not any(message.is_no_responders() for message in publisher.flush())


def deliveries(servers: Servers, seed: int, clients: type[RandomClients] = RandomClients) -> list[tuple[str, object]]:
    with ExitStack() as stack:
        return list(clients(servers, seed, stack).steps())
