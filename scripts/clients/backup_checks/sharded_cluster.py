"""A replica store with several groups."""

from pathlib import Path
from typing import Any

from clients.backup_checks.cluster import Cluster
from qa import launcher, servers


class ShardedCluster(Cluster):
    """Each group has `count` nodes. The first group starts with all slots."""

    def __init__(self, service: str, directory: Path, count: int = 3, group_count: int = 2) -> None:
        super().__init__(service, directory, count * group_count)
        self.reserve()
        self.members = {f"g{number}": self.nodes[number * count :][:count] for number in range(group_count)}
        groups = [{"name": name, "members": list(map(describe, nodes))} for name, nodes in self.members.items()]
        self.groups.pop()
        for group in groups:
            replication = {"group": group["name"], "members": group["members"], "groups": groups}
            if count == 1:
                replication |= {"failover": "static", "role": "primary"}
            self.groups.append({"service": service, "count": count, "settings": {"replication": replication}})

    def start_rebalance(self) -> None:
        def schedules_moves() -> bool:
            # A new store has nothing to move until its first group has claimed the slots.
            return bool(self.insist("POST", "/v1/slots/move", {"rebalance": True}).json()["moves"])

        servers.wait_until("the store schedules moves", schedules_moves)

    def await_balance(self) -> None:
        def is_balanced() -> bool:
            table = self.insist("GET", "/v1/slots").json()
            counts = [group["count"] for group in table["groups"]]
            return not table["moves"] and max(counts) - min(counts) <= 1

        servers.wait_until("the groups have equally many slots", is_balanced, 180)


def describe(node: launcher.Process) -> dict[str, Any]:
    addresses = node.addresses
    return {"name": node.name, "url": f"http://{addresses['listen']}", "peer_url": f"http://{addresses['peer_listen']}"}
