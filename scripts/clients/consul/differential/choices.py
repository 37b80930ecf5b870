"""Random choices that the request generators share."""

import random
from typing import Any

from .messages import Parameters


class Choices(random.Random):
    def chance(self, probability: float) -> bool:
        return self.random() < probability

    def some_fields(self, probability: float, **fields: Any) -> dict[str, Any]:
        return {name: value for name, value in fields.items() if self.chance(probability)}

    def some_parameters(self, probability: float, *parameters: tuple[str, Any]) -> Parameters:
        return tuple(parameter for parameter in parameters if self.chance(probability))

    def switch(self, name: str) -> Parameters:
        """A parameter that counts by its presence, in one of the forms that clients send."""
        return ((name, self.choice([None, "", "1", "True"])),)

    def read_options(self) -> Parameters:
        """Parameters that must not change the result on a single server."""
        consistency = self.choice([(), (), self.switch("stale"), self.switch("consistent")])
        return consistency + self.some_parameters(0.1, ("dc", "dc1"), ("index", "0"), ("wait", "1m30s"), ("token", "t"))

    def vary_case(self, body: dict[str, Any]) -> dict[str, Any]:
        """Sometimes writes the field names in lower case, as Python's clients do."""
        return {name.lower(): value for name, value in body.items()} if self.chance(0.2) else body
