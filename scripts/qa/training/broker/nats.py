"""The NATS protocol. In a cluster, publishers and subscribers connect to different brokers."""

from qa.compatibility.protocols.nats import Connection, header_block
from qa.launcher import Process
from qa.servers import wait_until

from .. import payloads
from ..driver import Client, expect, next_turn
from ..plan import Load

HEADERS = header_block(("Content-Type", "application/json"), ("Order-Id", "4711"))
SUBJECTS = ("orders.created", "orders.eu.paid", "telemetry.vehicle.4711.position")


def connect(client: Client, node: Process) -> Connection:
    connection = Connection(client.connect(node.port("nats.listen")))
    client.resources.enter_context(connection.input)
    credentials = {"auth_token": client.cluster.token} if client.cluster.token else {}
    connection.log_in(name=client.name, **credentials)
    return connection


def subscribe(subscriber: Connection, publisher: Connection, prefix: str, group: str = "") -> None:
    """Subscribes to the subjects below `prefix`, and waits until the publisher's broker knows the subscription."""
    subscriber.subscribe(f"{prefix}.>", 1, group)

    def receives_probe() -> bool:
        publisher.publish(f"{prefix}.probe")
        publisher.flush()
        return bool(subscriber.flush())

    wait_until(f"the subscription to {prefix} is active", receives_probe)


def receive(subscriber: Connection, payload: bytes) -> str:
    """Returns the reply subject of the next message. It skips probes, which are empty."""
    while not (message := subscriber.receive()).payload:
        expect("the headers of a probe", message.headers, b"")
    expect(f"the payload on {message.subject}", message.payload, payload)
    return message.reply


async def publishes(client: Client) -> None:
    publisher = connect(client, client.node())
    subscribers = [connect(client, client.node(offset)) for offset in range(1 + client.index % 3)]
    for subscriber in subscribers:
        subscribe(subscriber, publisher, client.name)
    for number in client.rounds:
        subject = f"{client.name}.{client.random.choice(SUBJECTS)}".encode()
        burst = [payloads.document(client.random) for _ in range(client.random.randint(1, 40))]
        if number % 8 == 0:
            for payload in burst:
                publisher.publish(subject.decode(), payload, headers=HEADERS)
        else:
            # Client libraries buffer their output.
            operations = [b"PUB %s %d\r\n%s\r\n" % (subject, len(payload), payload) for payload in burst]
            publisher.stream.sendall(b"".join(operations))
        await next_turn()
        for subscriber in subscribers:
            for payload in burst:
                receive(subscriber, payload)


async def requests(client: Client) -> None:
    requester = connect(client, client.node())
    responder = connect(client, client.node(1))
    inbox = f"_INBOX.{client.name}"
    subscribe(responder, requester, client.name, group="workers")
    subscribe(requester, responder, inbox)
    for number in client.rounds:
        request = payloads.document(client.random)
        requester.publish(f"{client.name}.prices", request, f"{inbox}.{number}")
        await next_turn()
        reply = payloads.document(client.random)
        responder.publish(receive(responder, request), reply)
        await next_turn()
        receive(requester, reply)


LOADS = [
    Load("nats-publishes", publishes, 3_000, clients=9),
    Load("nats-requests", requests, 8_000, clients=16),
]
