"""Requests that both servers must reject without changing anything."""

from typing import Any

from .messages import Request

READ_PARAMETERS = ["index=x", "wait=1", "wait=soon", "stale&consistent", "dc=dc9"]
PUT_PARAMETERS = ["cas=x", "cas=-1", "flags=x", f"flags={2**64}", "cas=1&acquire=x", "acquire=x&release=x", "dc=dc9"]
FILTERS = [
    "(",
    "Service.Port ==",
    "Service.Port > 1",
    "Service.Port == x",
    "Service.ID == a and",
    "Service.ID == a AND Service.ID == b",
    "Service.ID == a)",
    'Service.ID == "a',
    'Service.ID matches "("',
    "Service.Unknown == 1",
    "service.port == 1",
    "Service.Tags == a",
]
BODIES: dict[str, list[Any]] = {
    "txn": [
        b"",
        {},
        [{"KV": {"Verb": "set", "Key": "k", "Value": "!"}}],
        [{"KV": {"Verb": "set", "Key": ""}}],
        [{"KV": {"Verb": "unknown", "Key": "k"}}],
        [{"KV": {"Verb": "lock", "Key": "k"}}],
        [{"KV": {"Verb": "get", "Key": "k"}}] * 65,
    ],
    "session/create": [
        {"TTL": "9s"},
        {"TTL": "25h"},
        {"TTL": "x"},
        {"Behavior": "x"},
        {"LockDelay": "x"},
        {"Node": "none"},
        {"Checks": ["none"]},
    ],
    "agent/service/register": [
        b"",
        {},
        {"ID": "x"},
        {"Name": "x", "Port": "80"},
        {"Name": "x", "Tags": "a"},
        {"Name": "x", "Address": "0.0.0.0"},
        {"Name": "x", "Weights": {"Passing": 0}},
        {"Name": "x", "Meta": {"a b": "1"}},
        {"Name": "x", "Check": {"Status": "passing"}},
        {"Name": "x", "Check": {"TTL": "1h", "Status": "x"}},
    ],
    "agent/check/register": [
        {"TTL": "1h"},
        {"Name": "x"},
        {"Name": "x", "TTL": "x"},
        {"Name": "x", "TTL": "1h", "Status": "x"},
        {"Name": "x", "TTL": "1h", "ServiceID": "none"},
        {"Name": "x", "HTTP": "http://127.0.0.1:1"},
        {"Name": "x", "TCP": "127.0.0.1:1", "Interval": "1s", "TTL": "1h"},
        {"Name": "x", "Args": ["true"], "Interval": "1s"},
    ],
    "agent/check/update/disk": [{"Status": "x"}],
    "catalog/register": [
        {},
        {"Node": "x"},
        {"Node": "x", "Address": "127.0.9.1", "Service": {"ID": "x"}},
        {"Node": "x", "Address": "127.0.9.1", "Check": {}},
        {"Node": "x", "Address": "127.0.9.1", "Check": {"Name": "x", "ServiceID": "none"}},
        {"Node": "x", "Address": "127.0.9.1", "Check": {"Name": "x", "Node": "other"}},
    ],
    "catalog/deregister": [{}],
}


def with_query(method: str, endpoint: str, subject: str, query: str) -> Request:
    pairs = (parameter.partition("=") for parameter in query.split("&"))
    return Request(method, endpoint, subject, tuple((name, value or None) for name, _, value in pairs))


INVALID_REQUESTS = [
    *(with_query("GET", name, "web", query) for name in ("kv", "health/service") for query in READ_PARAMETERS),
    *(with_query("PUT", "kv", "k", query) for query in PUT_PARAMETERS),
    *(with_query("DELETE", "kv", "k", query) for query in ("cas=x", "cas=1&recurse")),
    *(Request(method, "kv", "") for method in ("GET", "PUT", "DELETE")),
    *(Request("GET", "health/service", "web", (("filter", text),)) for text in FILTERS),
    *(Request("PUT", endpoint, body=body) for endpoint, bodies in BODIES.items() for body in [b"{", *bodies]),
    *(Request("GET", name, "") for name in ("health/service", "health/state", "catalog/service", "session/info")),
    with_query("GET", "health/service", "web", "passing=x"),
    with_query("PUT", "agent/service/maintenance", "web", "enable=x"),
    with_query("PUT", "agent/service/maintenance", "web", "reason=x"),
    Request("PUT", "kv", "k", body=b"x" * (512 * 1024 + 1)),
    Request("POST", "kv", "k"),
    Request("GET", "session/create"),
    Request("PUT", "agent/check/pass", "serfHealth"),
]
