"""Stored sites, their ACME records, stored routes of version 2 and the role `observe`. Recording needs Pebble."""

import json
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from qa.compatibility.fixtures import Fixture
from qa.compatibility.reads import Read
from qa.compatibility.workloads.common import PORT, Recorded, bearer, gets, run, write_secret, write_tokens
from qa.compatibility.workloads.gateway import (
    COORDINATOR,
    COORDINATOR_SETTINGS,
    SEALING_KEY,
    UNUSED_URL,
    wait_until_cached,
)
from qa.servers import Node, environment, open_log, running, succeed, wait_until

CA_ADDRESS = f"127.0.0.1:{PORT + 70}"
CERTIFICATE_SECONDS = 60 * 365 * 86_400
SITE = "/v1/sites/shop.test"
SETTINGS = f"""extra_listen = ["https://127.0.0.1:{PORT + 71}"]
{COORDINATOR_SETTINGS}
[auth]
tokens_file = "tokens.toml"
[acme]
directory = "https://{CA_ADDRESS}/dir"
ca_file = "pebble.pem"
sealing_key_file = "sealing.key"
"""
FILES = ["tokens.toml", "pebble.pem", "sealing.key"]
PROTECTED = {"endpoints": [UNUSED_URL], "auth": {"tokens": {"role": "write"}}}
ROUTES: dict[str, dict[str, Any]] = {
    "several": {"match": {"path_prefixes": ["/admin", "/internal"]}} | PROTECTED,
    "regex": {"match": {"path_regex": "^/api/[0-9]+/admin"}} | PROTECTED,
    "blocked": {"match": {"path_prefix": "/blocked"}, "respond": {"status": 403}},
}


@contextmanager
def certificate_authority(directory: Path) -> Iterator[None]:
    """Runs Pebble, which accepts each challenge without a request."""
    command = (
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=pebble -out pebble.pem "
        "-keyout pebble.key -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=critical,CA:FALSE"
    )
    run(command.split(), directory)
    settings = {
        "listenAddress": CA_ADDRESS,
        "certificate": "pebble.pem",
        "privateKey": "pebble.key",
        "certificateValidityPeriod": CERTIFICATE_SECONDS,
    }
    (directory / "pebble.json").write_text(json.dumps({"pebble": settings}))
    variables = environment() | {"PEBBLE_VA_ALWAYS_VALID": "1", "PEBBLE_VA_NOSLEEP": "1", "PEBBLE_WFE_NONCEREJECT": "0"}
    with open_log("pebble", directory) as log:
        pebble = subprocess.Popen(["pebble", "-config=pebble.json"], cwd=directory, env=variables, stdout=log)
    try:
        yield
    finally:
        pebble.kill()
        pebble.wait()


def has_certificate() -> bool:
    state: str = succeed(PORT, "GET", SITE, headers=bearer("admin")).json()["certificate_status"]["state"]
    return state == "valid"


def stored(directory: Path) -> Recorded:
    """The CA is down when a fixture opens, so the certificate must come from the cache or from the coordinator."""
    write_tokens(directory, "admin", "observe")
    write_secret(directory / "sealing.key", SEALING_KEY)
    node = Node("gateway", "gateway-1", PORT, SETTINGS)
    with certificate_authority(directory), running([COORDINATOR, node], directory):
        for name, route in ROUTES.items():
            succeed(PORT, "PUT", f"/v1/routes/{name}", route, bearer("admin"))
            wait_until_cached(directory / node.name / "quartet-routes.json", f"routes/{name}")
        site = {"certificate": "acme", "require_https": True, "response_headers": {"x-frame-options": "DENY"}}
        succeed(PORT, "PUT", SITE, site, bearer("admin"))
        wait_until("the site has a certificate", has_certificate)
        wait_until_cached(directory / node.name / "quartet-sites.json", "shop.test")
    reads = [Read(PORT, "GET", f"/v1/routes/{name}", headers=bearer("observe")) for name in ROUTES]
    reads += gets(PORT, "/admin", "/internal", "/api/7/admin", "/blocked")
    reads.append(Read(PORT, "GET", SITE, headers=bearer("admin"), volatile=["next_attempt_at"], until='"valid"'))
    yield "gateway-sites", (Fixture([node], reads), [node.name, *FILES])
    yield "gateway-sites-stored", (Fixture([COORDINATOR, node], reads), [COORDINATOR.name, *FILES])
