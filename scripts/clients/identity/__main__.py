"""Runs every scenario behind Traefik and behind the gateway, with HTTP/1.1 and HTTP/2."""

import sys
import tempfile
from pathlib import Path
from typing import get_args

import httpx
from proxy.lanes import wait_until

from .browser import Browser
from .scenarios import SCENARIOS, Scenario
from .servers import ProxyName, deployment, prepare_directory


def passes(scenario: Scenario, proxy: ProxyName, browser: Browser) -> bool:
    try:
        result = scenario.run(browser)
    except Exception as error:
        result = f"failed: {error!r}"
    expected = scenario.expected_behind(proxy)
    is_expected = result == expected
    print("ok    " if is_expected else "FAILED", f"{proxy}, {browser.http_version}: {scenario.name}", flush=True)
    if not is_expected:
        print(f"         got {result!r}, but expected {expected!r}")
    return is_expected


def has_routes(certificate: Path) -> bool:
    """Traefik listens before it has loaded its certificate and its routes."""
    with Browser(certificate, "HTTP/1.1") as browser:
        try:
            return browser.get("/oauth2/auth").status_code == 401
        except httpx.TransportError:
            return False


def run_behind(proxy: ProxyName, directory: Path) -> list[bool]:
    certificate = directory / "server.pem"
    scenarios = [scenario for scenario in SCENARIOS if proxy == "gateway" or not scenario.is_gateway_only]
    results = []
    with deployment(proxy, directory):
        wait_until(f"{proxy} serves its routes", lambda: has_routes(certificate))
        for http_version in ("HTTP/1.1", "HTTP/2"):
            for scenario in scenarios:
                with Browser(certificate, http_version) as browser:
                    results.append(passes(scenario, proxy, browser))
    if not all(results):
        for log_file in sorted([*directory.glob("*.log"), *directory.glob("log/*.log")]):
            last_lines = log_file.read_text().splitlines()[-10:]
            print(f"last log lines of the server {log_file.stem}:", *last_lines, sep="\n    ")
    return results


def main() -> None:
    node_modules = Path(sys.argv[1])
    results = []
    with tempfile.TemporaryDirectory() as directory:
        prepare_directory(Path(directory), node_modules)
        for proxy in get_args(ProxyName):
            results += run_behind(proxy, Path(directory))
    print(f"{sum(results)} of {len(results)} checks passed")
    sys.exit(0 if all(results) else 1)


if __name__ == "__main__":
    main()
