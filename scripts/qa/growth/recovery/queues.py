"""Lists, repairs and restores one cluster of five brokers with many small queues."""

import copy
import statistics
import time
from collections.abc import Iterator
from contextlib import contextmanager

from qa.growth.client import Client, concurrently
from qa.growth.recovery.archive import ARCHIVE, BackupCommand, archiving
from qa.growth.recovery.figures import independent_step, report, timed
from qa.growth.recovery.load import writing
from qa.growth.run import PORTS, Fault, Run, initial_peers, total_usage
from qa.growth.server import Server
from qa.servers import wait_until

MAX_LIST_CPU_SECONDS = 0.5
MAX_MOVE_SECONDS = 120
MIN_SHARE_OF_PUBLISH_RATE = 0.5
MAX_RESTORE_SECONDS = 180

BROKERS = 5
REPLICAS = 3
PUBLISHERS = 4
BASELINE_SECONDS = 5
PEEKED_MESSAGES = 100


class Queues:
    """The messages that the brokers have acknowledged, by queue."""

    def __init__(self, count: int) -> None:
        self.names = [f"q{number:05}" for number in range(count)]
        self.messages: dict[str, set[str]] = {name: set() for name in self.names}

    def create(self, client: Client) -> None:
        def create_one(number: int) -> None:
            client.call("PUT", f"/v1/queues/{self.names[number]}", {})
            self.send(client, "first", number)

        # Concurrent changes share the catalog's writes.
        concurrently(len(self.names), create_one, threads=128)

    def send(self, client: Client, phase: str, number: int) -> None:
        name = self.names[number % len(self.names)]
        message = f"{phase}-{number}"
        client.call("POST", f"/v1/queues/{name}/messages", message.encode(), {"x-dedup-id": message})
        self.messages[name].add(message)

    def verify_counts(self, client: Client) -> None:
        listed = client.call("GET", "/v1/queues").json()["queues"]
        counts = {queue["name"]: queue["stats"]["messages"] for queue in listed}
        for name, messages in self.messages.items():
            if counts.get(name) != len(messages):
                raise Fault(f"{name} is listed with {counts.get(name)} of {len(messages)} messages")

    def verify(self, client: Client) -> None:
        """Checks the number of messages in every queue, and the bodies of its first messages."""

        def verify_bodies(number: int) -> None:
            name = self.names[number]
            peeked = client.call("GET", f"/v1/queues/{name}/peek?limit={PEEKED_MESSAGES}").json()["messages"]
            intact = self.messages[name] & {message["data"] for message in peeked}
            if len(intact) != min(len(self.messages[name]), PEEKED_MESSAGES):
                raise Fault(f"{name} returns {len(intact)} of {len(self.messages[name])} messages")

        self.verify_counts(client)
        concurrently(len(self.names), verify_bodies, threads=32)


def count_up(client: Client) -> int:
    return sum(1 for broker in client.call("GET", "/v1/cluster").json()["brokers"] if broker["up"])


def wait_for_replicas(client: Client, brokers: list[Server], timeout_seconds: float) -> None:
    """Waits until every group has all of its replicas on these brokers, and none moves."""
    names = {broker.node.name for broker in brokers}
    deadline = time.monotonic() + timeout_seconds
    while True:
        cluster = client.call("GET", "/v1/cluster").json()
        hosted = sum(broker["replicas"] for broker in cluster["brokers"] if broker["name"] in names and broker["up"])
        missing = REPLICAS * cluster["groups"] - hosted
        moves = cluster["moving"] + cluster.get("waiting", 0)
        if missing == 0 and moves == 0:
            return
        if time.monotonic() > deadline:
            raise Fault(f"{missing} replicas are missing and {moves} moves are pending after {timeout_seconds:.0f} s")
        time.sleep(1)


def measure_list(run: Run, brokers: list[Server]) -> None:
    samples = []
    for broker in brokers:
        before = total_usage(brokers)
        broker.client.call("GET", "/v1/queues")
        samples.append(total_usage(brokers).since(before).cpu_seconds)
    seconds = statistics.median(samples)
    report(run, "list the queues", f"{seconds:.2f} CPU seconds", passes=seconds <= MAX_LIST_CPU_SECONDS)


@contextmanager
def measure_moves(run: Run, action: str, client: Client, queues: Queues) -> Iterator[None]:
    """Times the `with` block, and compares the publish rate during it with the rate just before it."""
    with writing(lambda number: queues.send(client, f"before-{action}", number), PUBLISHERS) as baseline:
        time.sleep(BASELINE_SECONDS)
    with (
        writing(lambda number: queues.send(client, action, number), PUBLISHERS) as load,
        timed(run, f"{action} a broker", MAX_MOVE_SECONDS),
    ):
        yield
    share = load.writes_per_second / baseline.writes_per_second
    figure = f"{share:.0%} of {baseline.writes_per_second:,.0f} per second"
    report(run, f"{action} a broker, publish rate", figure, passes=share >= MIN_SHARE_OF_PUBLISH_RATE)


def replace_last_broker(run: Run, brokers: list[Server]) -> None:
    client = brokers[0].client
    lost = brokers.pop()
    lost.kill()
    port = next(PORTS)
    client.call("POST", "/v1/cluster/members", {"name": "new", "peer_url": f"http://127.0.0.1:{port + 1}"})
    ports = {broker.node.name: broker.node.port for broker in brokers} | {"new": port}
    brokers.append(run.launch("broker", "new", port, [*initial_peers(ports), 'cluster.initial_state = "existing"']))
    brokers[-1].wait_until_ready()
    client.call("POST", f"/v1/cluster/members/{lost.node.name}/drain")
    wait_for_replicas(client, brokers, 2 * MAX_MOVE_SECONDS)
    client.call("DELETE", f"/v1/cluster/members/{lost.node.name}")


def drain_second_broker(brokers: list[Server]) -> None:
    first, drained, *others = brokers
    first.client.call("POST", f"/v1/cluster/members/{drained.node.name}/drain")
    wait_for_replicas(first.client, [first, *others], 2 * MAX_MOVE_SECONDS)


def restore(run: Run, queues: Queues) -> None:
    ports = {f"restored{number}": next(PORTS) for number in range(1, BROKERS + 1)}
    members = ",".join(f"{name}=http://127.0.0.1:{port + 1}" for name, port in ports.items())
    with timed(run, "restore the cluster with three replicas", MAX_RESTORE_SECONDS):
        with timed(run, "restore the data directories"):
            commands = []
            for name in ports:
                arguments = ["restore", "--from", ARCHIVE, "--data-dir", name]
                arguments += ["--", "--name", name, "--initial-cluster", members]
                commands.append(BackupCommand(run, f"restore-{name}", arguments))
            for command in commands:
                command.wait()
        brokers = [run.launch("broker", name, port) for name, port in ports.items()]
        for broker in brokers:
            broker.wait_until_ready(MAX_RESTORE_SECONDS)
            broker.client.call("GET", "/readyz/caught_up")
        client = brokers[0].client
        wait_for_replicas(client, brokers, MAX_RESTORE_SECONDS)
        queues.verify_counts(client)
    with timed(run, "verify the restored queues without one broker"):
        brokers[-1].kill()
        concurrently(run.size, lambda number: queues.send(client, "restored", number), threads=64)
        queues.verify(client)


def list_repair_and_restore(run: Run) -> None:
    queues = Queues(run.size)
    with timed(run, "create the queues"):
        brokers = run.brokers(BROKERS)
        client = brokers[0].client
        wait_until("all brokers are up", lambda: count_up(client) == BROKERS)
        queues.create(client)
        wait_for_replicas(client, brokers, MAX_MOVE_SECONDS)
    queues.verify_counts(client)
    measure_list(run, brokers)

    with independent_step(run, "archive"), timed(run, "archive the queues"), archiving(run, brokers):
        concurrently(run.size // 10, lambda number: queues.send(client, "change", number))
    archived = copy.deepcopy(queues)

    with independent_step(run, "repair"):
        with measure_moves(run, "replace", client, queues):
            replace_last_broker(run, brokers)
        with measure_moves(run, "drain", client, queues):
            drain_second_broker(brokers)
        with timed(run, "verify the moved queues"):
            queues.verify(client)
    for broker in brokers:
        broker.kill()
    restore(run, archived)
