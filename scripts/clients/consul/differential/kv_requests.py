"""Generates requests for keys, transactions and locks."""

from base64 import b64encode
from dataclasses import replace
from typing import Any

from .accepted import LOCKED_AND_WRITTEN_KEY
from .choices import Choices
from .messages import KeyIndex, Parameters, Request
from .session_requests import SessionRequests

PLAIN_KEYS = ["a", "a/", "a/b", "a/b/c", "a/c", "ab", "A", "b:c", "sp ace+é?%"]
LOCK_KEYS = ["lock/1", "lock/2", "a/lock"]
PREFIXES = ["", "a", "a/", "a/b", "lock/", "l", "none"]
FLAGS = [0, 1, 42, 2**63, 2**64 - 1]
WRITE_VERBS = ["set", "set", "cas", "lock", "lock", "unlock", "delete", "delete-cas", "delete-tree"]
READ_VERBS = ["get", "get-tree", "check-index", "check-session", "check-not-exists"]
FUTURE_INDEX = 10**12


class KvRequests:
    def __init__(self, choices: Choices, prefix: str, sessions: SessionRequests) -> None:
        self.choices = choices
        self.prefix = prefix
        self.sessions = sessions

    def key(self, names: list[str]) -> str:
        return self.prefix + self.choices.choice([*names, LOCKED_AND_WRITTEN_KEY])

    def any_key(self) -> str:
        return self.key(PLAIN_KEYS + LOCK_KEYS)

    def unique_value(self) -> bytes:
        return self.choices.choice([b"text ", b"\x00\xff\n", "é ".encode()]) + self.choices.randbytes(6).hex().encode()

    def index(self, key: str) -> Any:
        current = KeyIndex(key, "ModifyIndex")
        return self.choices.choice([current, current, current, KeyIndex(key, "CreateIndex"), 0, FUTURE_INDEX])

    def flags(self) -> Parameters:
        return self.choices.some_parameters(0.4, ("flags", self.choices.choice(FLAGS)))

    def put(self) -> list[Request]:
        key = self.key(PLAIN_KEYS)
        cas = self.choices.some_parameters(0.3, ("cas", self.index(key)))
        if key.endswith(LOCKED_AND_WRITTEN_KEY):
            return [Request("PUT", "kv", key, self.flags() + cas, self.unique_value())]
        request = Request("PUT", "kv", key, self.flags() + cas, self.choices.choice([b"", b"1", self.unique_value()]))
        return [request, replace(request, is_no_op=True)] if not cas and self.choices.chance(0.2) else [request]

    def delete(self) -> list[Request]:
        if self.choices.chance(0.2):
            return [
                Request("DELETE", "kv", self.prefix + self.choices.choice(PREFIXES), self.choices.switch("recurse"))
            ]
        key = self.any_key()
        return [Request("DELETE", "kv", key, self.choices.some_parameters(0.5, ("cas", self.index(key))))]

    def lock(self) -> list[Request]:
        """Acquires a key, and sometimes acquires it again or releases it."""
        key, session = self.key(LOCK_KEYS), self.sessions.pick()
        acquire = Request("PUT", "kv", key, (("acquire", session), *self.flags()), self.unique_value())
        releaser = self.choices.choice([session, self.sessions.pick()])
        release = Request("PUT", "kv", key, (("release", releaser), *self.flags()), self.unique_value())
        repetition = replace(acquire, is_no_op=True)
        return self.choices.choice([[acquire], [acquire], [acquire, repetition], [acquire, release], [release]])

    def read(self) -> list[Request]:
        choices = self.choices
        separator = choices.some_parameters(0.6, ("separator", choices.choice(["/", "/", "b", "b/", ""])))
        mode = choices.choice([(), choices.switch("recurse"), choices.switch("keys") + separator])
        key = self.prefix + choices.choice(PREFIXES) if mode else self.any_key()
        extra = choices.some_parameters(0.3, ("raw", None))
        return [Request("GET", "kv", key, mode + extra + choices.read_options())]

    def transaction(self) -> list[Request]:
        verbs = READ_VERBS if self.choices.chance(0.2) else WRITE_VERBS * 2 + READ_VERBS
        # Few keys, so that the operations depend on each other.
        plain, lock = [self.key(PLAIN_KEYS) for _ in range(2)], self.key(LOCK_KEYS)
        count = self.choices.choice([0, 1, 1, 1, 2, 2, 3, 3, 5])
        operations = [{"KV": self.operation(self.choices.choice(verbs), plain, lock)} for _ in range(count)]
        return [Request("PUT", "txn", body=operations)]

    def operation(self, verb: str, plain_keys: list[str], lock_key: str) -> dict[str, Any]:
        operation: dict[str, Any] = {"Verb": verb}
        if verb in ("lock", "unlock", "check-session"):
            operation |= {"Key": lock_key, "Session": self.sessions.pick()}
        elif verb.endswith("-tree"):
            operation["Key"] = self.prefix + self.choices.choice(PREFIXES)
        else:
            operation["Key"] = self.choices.choice(plain_keys if verb in ("set", "cas") else [*plain_keys, lock_key])
        if verb in ("set", "cas", "lock", "unlock"):
            operation["Value"] = b64encode(self.unique_value()).decode()
            operation |= self.choices.some_fields(0.4, Flags=self.choices.choice(FLAGS))
        if verb in ("cas", "delete-cas", "check-index"):
            operation["Index"] = self.index(operation["Key"])
        return self.choices.vary_case(operation)
