"""Workloads that write the data of the fixtures. Each node is killed, so its WAL has a tail."""

from dataclasses import replace
from pathlib import Path

from qa.compatibility.fixtures import Fixture, Read
from qa.servers import Node, request, running, succeed, wait_until

Recorded = dict[str, tuple[Fixture, list[str]]]
"""Fixtures by name, each with the files and directories that belong in its archive."""

PORT = 29600
BINARY = bytes(range(256))
TEXT = {"content-type": "text/plain"}
JSON = {"content-type": "application/json"}
TOPIC = "/v1/topics/orders"
# A Raft group with little traffic takes a snapshot every 300 seconds.
SNAPSHOT_WAIT_SECONDS = 700


def raft_cluster(service: str, settings: str = "") -> list[Node]:
    nodes = [Node(service, f"{service}-{index + 1}", PORT + 2 * index) for index in range(3)]
    peers = "".join(f'{node.name} = "http://127.0.0.1:{node.port + 1}"\n' for node in nodes)
    settings = f"[cluster]\n{settings}\n[cluster.initial_peers]\n{peers}"
    return [replace(node, settings=settings) for node in nodes]


def names(nodes: list[Node]) -> list[str]:
    return [node.name for node in nodes]


def gets(port: int, *paths: str) -> list[Read]:
    return [Read(port, "GET", path) for path in paths]


def backup(node: Node, directory: Path, reads: list[Read]) -> tuple[Fixture, list[str]]:
    (directory / "backup").write_bytes(succeed(node.port, "GET", "/v1/snapshot").body)
    restore = [f"quartet-{node.service}", "restore", "--from", "backup", "--data-dir", node.name]
    write = Read(node.port, "PUT", "/v1/kv/new", "value")
    return Fixture([replace(node, settings="")], reads, restore, write), ["backup"]


def write_coordinator(suffix: str) -> None:
    lease = succeed(PORT, "POST", "/v1/leases", {"ttl_seconds": 86400}).json()["id"]
    succeed(PORT, "PUT", f"/v1/kv/leased/{suffix}?lease={lease}", b"leased")
    succeed(PORT, "PUT", f"/v1/kv/binary/{suffix}", BINARY, {"idempotency-key": suffix})
    for number in range(10):
        succeed(PORT, "PUT", f"/v1/kv/keys/{number}", f"{suffix} {number} é".encode())
    succeed(PORT, "DELETE", "/v1/kv/keys/3")
    succeed(PORT, "POST", "/v1/txn", {"then": [{"put": {"key": f"txn/{suffix}", "value": "1"}}]})
    succeed(PORT, "POST", f"/v1/locks/{suffix}", {"ttl_seconds": 86400, "owner": suffix})
    instance = {"address": "10.0.0.1", "port": 80, "tags": [suffix], "check": {"ttl_seconds": 86400}}
    succeed(PORT, "PUT", f"/v1/services/web/{suffix}", instance)
    succeed(PORT, "POST", "/v3/auth/role/add", {"name": suffix})
    succeed(PORT, "POST", "/v3/auth/user/add", {"name": suffix, "password": "fixture"})
    succeed(PORT, "POST", "/v3/auth/user/grant", {"user": suffix, "role": suffix})


def coordinator(directory: Path) -> Recorded:
    def reads() -> list[Read]:
        stored = gets(PORT, "/v1/kv?limit=1000", "/v1/kv?revision=10", "/v1/kv/binary/old")
        stored += gets(PORT, "/v1/leases", "/v1/locks/old", "/v1/locks/new", "/v1/services/web")
        users = [Read(PORT, "POST", "/v3/auth/user/get", {"name": name}) for name in ("old", "new")]
        return stored + users

    nodes = raft_cluster("coordinator", "snapshot_entries = 40")
    with running(nodes, directory):
        write_coordinator("old")
        succeed(PORT, "POST", "/v1/compact", {"revision": 5})
        for number in range(25):
            succeed(PORT, "PUT", f"/v1/kv/filler/{number}", b"x")
        wait_until("each node has a snapshot", lambda: has_snapshots(nodes, directory, 1))
        write_coordinator("new")
        saved = backup(nodes[0], directory, reads())
    fixture = Fixture(nodes, reads(), write=Read(PORT, "PUT", "/v1/kv/new", "value"))
    return {"coordinator": (fixture, names(nodes)), "coordinator-backup": saved}


def has_snapshots(nodes: list[Node], directory: Path, groups: int) -> bool:
    return all(len(list((directory / name).rglob("*.snapshot"))) >= groups for name in names(nodes))


def write_broker(suffix: str) -> None:
    for number in range(6):
        headers = JSON | {"x-key": f"key-{number}", "x-attr-batch": suffix}
        succeed(PORT, "POST", f"{TOPIC}/messages", {"number": number}, headers)
        headers = TEXT | {"x-priority": str(number), "x-dedup-id": f"{suffix}-{number}"}
        succeed(PORT, "POST", "/v1/queues/jobs/messages", f"{suffix} {number}".encode(), headers)
    succeed(PORT, "POST", f"{TOPIC}/messages", BINARY, {"idempotency-key": suffix})
    succeed(PORT, "POST", "/v1/topics/latest/messages", suffix.encode(), TEXT | {"x-key": "key"})
    succeed(PORT, "POST", "/v1/queues/ordered/messages", suffix.encode(), TEXT | {"x-group": "a"})
    succeed(PORT, "POST", "/streams/log", suffix.encode(), TEXT)
    succeed(PORT, "PUT", f"/v1/queues/created-{suffix}", {"max_deliveries": 7})
    settle(f"{TOPIC}/subscriptions/billing", "pull", "ack")
    settle("/v1/queues/jobs", "receive", "ack")
    settle("/v1/queues/jobs", "receive", "nack")


def settle(path: str, receive: str, outcome: str) -> None:
    received = succeed(PORT, "POST", f"{path}/{receive}", {"max": 1, "wait_seconds": 10}).json()
    succeed(PORT, "POST", f"{path}/{outcome}", {"ack_ids": [received["messages"][0]["ack_id"]]})


def broker(directory: Path) -> Recorded:
    nodes = raft_cluster("broker")
    with running(nodes, directory):
        succeed(PORT, "PUT", TOPIC, {"partitions": 2})
        succeed(PORT, "PUT", "/v1/topics/latest", {"compact_by_key": True})
        succeed(PORT, "PUT", "/v1/queues/dead", {})
        succeed(PORT, "PUT", "/v1/queues/jobs", {"max_deliveries": 1, "dead_letter": "dead"})
        succeed(PORT, "PUT", "/v1/queues/ordered", {"fifo": True, "capacity": {"messages": 50}})
        succeed(PORT, "PUT", f"{TOPIC}/subscriptions/billing", {"dead_letter": "queue/dead"})
        succeed(PORT, "PUT", "/streams/log", b"", TEXT)
        write_broker("old")
        # The catalog, three partitions, three queues and the group of the stream.
        wait_until(
            "each group has a snapshot",
            lambda: has_snapshots(nodes, directory, 8),
            SNAPSHOT_WAIT_SECONDS,
        )
        write_broker("new")
        wait_until(
            "both messages are dead letters",
            lambda: len(succeed(PORT, "GET", "/v1/queues/dead/peek").json()["messages"]) == 2,
        )
    reads = gets(PORT, TOPIC, "/v1/queues", f"{TOPIC}/subscriptions", "/streams/log")
    reads += gets(PORT, *(f"{TOPIC}/messages?partition={index}&from=earliest" for index in (0, 1)))
    # Compaction removes the message at offset 0 after a while.
    reads += gets(PORT, "/v1/topics/latest/messages?partition=0&from=1")
    for queue in ("jobs", "dead", "ordered"):
        reads += gets(PORT, f"/v1/queues/{queue}", f"/v1/queues/{queue}/peek?limit=100")
    reads += gets(PORT, f"{TOPIC}/subscriptions/billing")
    write = Read(PORT, "POST", "/v1/queues/jobs/messages", "value")
    return {"broker": (Fixture(nodes, reads, write=write), names(nodes))}


def members(nodes: list[Node]) -> str:
    entries = [
        f'{{ name = "{node.name}", url = "http://127.0.0.1:{node.port}", '
        f'peer_url = "http://127.0.0.1:{node.port + 1}" }}'
        for node in nodes
    ]
    return f"members = [{', '.join(entries)}]\n"


def write_replica() -> None:
    for number in range(20):
        succeed(PORT, "PUT", f"/v1/kv/keys/{number}", f"value {number} é".encode(), TEXT)
    succeed(PORT, "PUT", "/v1/kv/binary", BINARY, {"idempotency-key": "binary"})
    succeed(PORT, "PUT", "/v1/kv/keys/1", {"overwritten": True})
    succeed(PORT, "DELETE", "/v1/kv/keys/3")
    batch = [{"op": "put", "key": f"{{batch}}/{number}", "value": "x"} for number in range(2)]
    succeed(PORT, "POST", "/v1/batch", {"operations": batch})


def replica_reads() -> list[Read]:
    paths = ["/v1/kv", "/v1/kv/binary", *(f"/v1/kv/keys/{n}" for n in range(20) if n != 3)]
    return gets(PORT, *(f"{path}?consistency=strong" for path in paths))


def replica(directory: Path) -> Recorded:
    nodes = [Node("replica", f"replica-{index + 1}", PORT + 2 * index) for index in range(2)]
    for node, role in zip(nodes, ("primary", "replica"), strict=True):
        node.settings = f'[replication]\nrole = "{role}"\n{members(nodes)}'
    with running(nodes, directory):
        write_replica()
        saved = backup(nodes[0], directory, replica_reads())
    fixture = Fixture(nodes, replica_reads(), write=Read(PORT, "PUT", "/v1/kv/new", "value"))
    return {"replica": (fixture, names(nodes)), "replica-backup": saved}


def sharded_replica(directory: Path) -> Recorded:
    nodes = [Node("replica", name, PORT + 2 * index) for index, name in enumerate("ab")]
    groups = "".join(f'[[replication.groups]]\nname = "{n.name}"\n{members([n])}' for n in nodes)
    for node in nodes:
        node.settings = f'[replication]\ngroup = "{node.name}"\n{members([node])}{groups}'
    with running(nodes, directory):
        write_replica()
        succeed(PORT, "POST", "/v1/slots/move", {"slots": "512-1023", "to": "b"})
        wait_until("the slots have moved", lambda: has_moved(PORT) and has_moved(PORT + 2))
        succeed(PORT, "PUT", "/v1/kv/keys/2", b"written after the move", TEXT)
    fixture = Fixture(nodes, replica_reads(), write=Read(PORT, "PUT", "/v1/kv/new", "value"))
    return {"replica-slots": (fixture, names(nodes))}


def has_moved(port: int) -> bool:
    return b"\nreplica_slots 512" in request(port, "GET", "/metrics").body


def gateway(directory: Path) -> Recorded:
    """Records only the gateway's directory, so routes and methods must come from its cache."""
    settings = f'[coordinator]\nendpoints = ["http://127.0.0.1:{PORT + 2}"]\n'
    node = Node("gateway", "gateway-1", PORT, settings)
    with running([Node("coordinator", "coordinator-1", PORT + 2), node], directory):
        route = {"match": {"path_prefix": "/shop"}, "endpoints": ["http://127.0.0.1:29699"]}
        succeed(PORT, "PUT", "/v1/routes/shop", route)
        succeed(PORT, "PUT", "/v1/methods/shop.list", {"service": "shop", "path": "/list"})
        for cache in ("quartet-routes.json", "quartet-methods.json"):
            wait_until_cached(directory / node.name / cache)
    reads = gets(PORT, "/v1/routes/shop", "/v1/methods/shop.list")
    return {"gateway": (Fixture([node], reads), [node.name])}


def wait_until_cached(path: Path) -> None:
    wait_until(f"{path.name} is written", lambda: path.exists() and "shop" in path.read_text())


ALL = (coordinator, replica, sharded_replica, gateway, broker)
