"""Injected bugs, which prove that the test can fail. Each one alters the candidate's requests or responses."""

from dataclasses import dataclass, replace

from .client import Client
from .messages import Request, Response
from .runner import Mutation, Runner

SEED = 1
KV_ROUND, REGISTRY_ROUND = 0, 1


def ignoring(parameter: str) -> Mutation:
    def send(client: Client, request: Request) -> Response:
        kept = tuple(pair for pair in request.parameters if pair[0] != parameter)
        return client.send(replace(request, parameters=kept))

    return send


def constant_index(client: Client, request: Request) -> Response:
    return replace(client.send(request), index=1)


def index_of_remaining_keys(client: Client, request: Request) -> Response:
    response = client.send(request)
    if request.method == "GET" and request.has("recurse") and isinstance(response.body, list):
        response.index = max(entry["ModifyIndex"] for entry in response.body)
    return response


def missing_dns_record(client: Client, request: Request) -> Response:
    response = client.send(request)
    if request.method == "DNS":
        del response.body["answer"][:1]
    return response


@dataclass
class Mutant:
    name: str
    send: Mutation
    round_number: int
    aspect: str
    """The start of the aspect of the difference that must be reported."""


MUTANTS = [
    Mutant("flags are ignored", ignoring("flags"), KV_ROUND, "body[].Flags"),
    Mutant("the index is constant", constant_index, KV_ROUND, "index rises"),
    Mutant("the index ignores deletes", index_of_remaining_keys, KV_ROUND, "index"),
    Mutant("filters are ignored", ignoring("filter"), REGISTRY_ROUND, "body"),
    Mutant("a DNS record is missing", missing_dns_record, REGISTRY_ROUND, "body.answer"),
]


def is_detected(runner: Runner, mutant: Mutant) -> bool:
    findings = runner.run_round(SEED, mutant.round_number, mutant.send)
    return any(finding.difference.aspect.startswith(mutant.aspect) for finding in findings)
