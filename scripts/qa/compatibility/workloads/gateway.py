"""Routes and methods in the gateway's cache and in the coordinator."""

from pathlib import Path
from typing import Any

from qa.compatibility.fixtures import Fixture
from qa.compatibility.reads import Read
from qa.compatibility.workloads.common import PORT, Recorded, bearer, gets, write_tokens
from qa.servers import Node, running, succeed, wait_until

COORDINATOR = Node("coordinator", "coordinator-1", PORT + 2)
COORDINATOR_SETTINGS = f'[coordinator]\nendpoints = ["http://127.0.0.1:{COORDINATOR.port}"]\n'
UNUSED_URL = "http://127.0.0.1:29699"
ADMIN = bearer("admin")
SEALING_KEY = "U2VhbGluZyBrZXkgb2YgdGhlIGZpeHR1cmVzLg=="

# The settings of each route, by its name, which is also its path prefix.
ROUTES: dict[str, dict[str, Any]] = {
    "tokens": {"auth": {"tokens": {"role": "write"}}},
    "addresses": {"auth": {"allow": ["10.0.0.0/8"], "deny": ["10.0.0.7"]}},
    "jwt": {"auth": {"jwt": {"jwks_url": UNUSED_URL, "issuer": "issuer", "audience": "api", "leeway_seconds": 5}}},
    "forward": {"auth": {"forward": {"url": UNUSED_URL, "headers": ["x-user"], "timeout_ms": 500}}},
    "issuers": {
        "auth": {
            "jwt": {
                "jwks_url": UNUSED_URL,
                "issuer": "issuer",
                "audience": "api",
                "additional_issuers": [{"jwks_url": UNUSED_URL, "issuer": "second"}],
                "additional_audiences": ["web"],
                "cookie": "session",
                "max_claims_bytes": 2000,
            }
        }
    },
    "cookies": {"auth": {"forward": {"url": UNUSED_URL, "cookies": ["session"]}}},
    "tls": {"endpoints": ["https://127.0.0.1:29699"], "tls": {"server_name": "shop.example"}},
    "application": {
        "exact_path": True,
        "lenient_paths": True,
        "max_body_bytes": 1000,
        "idle_timeout_seconds": 600,
        "failure_statuses": [500],
        "sticky": {"cookie": "instance", "max_age_seconds": 60},
        "health_path": "/health",
        "health_check": {"host": "shop.example", "interval_ms": 60000, "statuses": [204]},
    },
}


def cache(directory: Path) -> Recorded:
    """Records only the gateway's directory, so routes and methods must come from its cache."""
    node = Node("gateway", "gateway-1", PORT, COORDINATOR_SETTINGS)
    with running([COORDINATOR, node], directory):
        route = {"match": {"path_prefix": "/shop"}, "endpoints": [UNUSED_URL]}
        succeed(PORT, "PUT", "/v1/routes/shop", route)
        succeed(PORT, "PUT", "/v1/methods/shop.list", {"service": "shop", "path": "/list"})
        for cache in ("quartet-routes.json", "quartet-methods.json"):
            wait_until_cached(directory / node.name / cache, "shop")
    reads = gets(PORT, "/v1/routes/shop", "/v1/methods/shop.list")
    yield "gateway", (Fixture([node], reads), [node.name])


def protected_routes(directory: Path) -> Recorded:
    """The routes must reject an anonymous client, whether they come from the cache or from the coordinator."""
    write_tokens(directory, "admin")
    node = Node("gateway", "gateway-1", PORT, COORDINATOR_SETTINGS + '[auth]\ntokens_file = "tokens.toml"\n')
    with running([COORDINATOR, node], directory):
        for name, settings in ROUTES.items():
            route = {"match": {"path_prefix": f"/{name}"}, "endpoints": [UNUSED_URL]} | settings
            succeed(PORT, "PUT", f"/v1/routes/{name}", route, ADMIN)
            wait_until_cached(directory / node.name / "quartet-routes.json", f"routes/{name}")
    reads = [Read(PORT, "GET", f"/v1/routes/{name}", headers=ADMIN) for name in ROUTES]
    reads += gets(PORT, "/tokens", "/addresses", "/jwt")
    yield "gateway-protected", (Fixture([node], reads), [node.name, "tokens.toml"])
    yield "gateway-protected-stored", (Fixture([COORDINATOR, node], reads), [COORDINATOR.name, "tokens.toml"])


def wait_until_cached(path: Path, text: str) -> None:
    wait_until(f"{path.name} has {text}", lambda: path.exists() and text in path.read_text())
