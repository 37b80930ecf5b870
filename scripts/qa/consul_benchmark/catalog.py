"""The registered instances: each has tags, metadata and one check, and runs on one of 500 nodes."""

import asyncio
import json
from dataclasses import dataclass

from .connection import Connection

NODES = 500
CONNECTIONS = 64


@dataclass(frozen=True)
class Shape:
    services: int
    instances: int
    """Per service."""

    def registration(self, service: int, instance: int, status: str = "passing", output: str = "") -> bytes:
        node = (service * self.instances + instance) % NODES
        name = f"service-{service}"
        instance_id = f"{name}-{instance}"
        fields = {"Tags": ["http", "v1"], "Meta": {"version": "1.0"}, "Port": 8000 + service}
        check = {"CheckID": f"service:{instance_id}", "Name": "alive", "Status": status, "Output": output}
        body = {
            "Node": f"node-{node}",
            "Address": f"127.1.{node // 250}.{node % 250 + 1}",
            "Service": {"ID": instance_id, "Service": name, **fields},
            "Check": {"ServiceID": instance_id, **check},
        }
        return json.dumps(body).encode()


async def populate(port: int, shape: Shape) -> None:
    bodies = (
        shape.registration(*divmod(number, shape.instances)) for number in range(shape.services * shape.instances)
    )

    async def register() -> None:
        connection = await Connection.open(port)
        for body in bodies:
            await connection.request("PUT", "/v1/catalog/register", body)
        connection.writer.close()

    await asyncio.gather(*(register() for _ in range(CONNECTIONS)))
    connection = await Connection.open(port)
    listed = len((await connection.request("GET", "/v1/health/service/service-0?passing")).json())
    connection.writer.close()
    if listed != shape.instances:
        raise RuntimeError(f"service-0 has {listed} passing instances instead of {shape.instances}")
