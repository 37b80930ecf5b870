"""A client that knows which states a power cut may leave."""

from random import Random
from typing import Any

from redis import Redis

from .models import Model


class WrongState(AssertionError):
    """An acknowledged write is lost, or a write is applied in part."""


class Writer:
    """Changes all its models in one transaction at a time."""

    def __init__(self, client: Redis, models: list[Model], random: Random) -> None:
        self.client = client
        self.models = models
        self.random = Random(random.random())
        self.acknowledged = self.read()
        self.in_flight: list[Any] | None = None
        self.writes = 0

    def read(self) -> list[Any]:
        return [model.read(self.client) for model in self.models]

    def write(self) -> None:
        writes = [model.change(state, self.random) for model, state in zip(self.models, self.acknowledged, strict=True)]
        commands = [command for write in writes for command in write.commands]
        pipeline: Any = self.client.pipeline(transaction=len(commands) > 1)
        for command in commands:
            pipeline.execute_command(*command)
        self.in_flight = [write.state for write in writes]
        pipeline.execute()
        self.acknowledged = self.in_flight
        self.in_flight = None
        self.writes += 1

    def verify(self) -> None:
        """Requires every acknowledged write, and all or nothing of the one in flight."""
        found = self.read()
        if found not in (self.acknowledged, self.in_flight):
            states = zip(self.models, found, self.acknowledged, strict=True)
            keys = [model.key for model, actual, expected in states if actual != expected]
            raise WrongState(f"{keys} differ from the state after {self.writes} acknowledged writes")
        # A write that a client has read must survive the next cut.
        self.acknowledged = found
        self.in_flight = None
