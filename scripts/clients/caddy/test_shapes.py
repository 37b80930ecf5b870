"""Records Caddy's responses, applies the intended differences, and expects the result from the gateway."""

import ssl
import tempfile
import unittest
from pathlib import Path

from .cases import SHAPES
from .client import observe
from .differences import Observation, forwarded_port
from .servers import SOURCE, Servers

# A shape, a text of its routes file, a wrong replacement, and the field that must then differ.
KNOWN_BAD_ROUTES = [
    ("plane", 'path_prefix = "/spaces/"', 'path_prefix = "/live/"', "location"),
    ("supabase", "auth.basic", "# auth.basic", "status"),
    ("fastapi", "app.html", "assets/guide/index.html", "body"),
    ("netbird", "http2", "http1", "seen-version"),
    ("sentry", "[1-9]", "[0-9]", "application"),
    ("sentry", "/dist/sentry", "/dist", "seen-target"),
    ("harbor", "DENY", "SAMEORIGIN", "x-frame-options"),
    ("mastodon", "require_https = true", "", "seen-x-forwarded-proto"),
]


def routes_of(shape: str) -> str:
    return (SOURCE / f"shapes/{shape}.toml").read_text()


class ShapesTest(unittest.TestCase):
    def setUp(self) -> None:
        directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        hosts = {case.host(shape) for shape, cases in SHAPES.items() for case in cases}
        self.servers = Servers(directory, sorted(hosts))
        self.tls = ssl.create_default_context(cafile=self.servers.certificate)
        self.enterContext(self.servers.applications())
        self.expected = {shape: self.record(shape) for shape in SHAPES}

    def record(self, shape: str) -> list[Observation]:
        responses = []
        with self.servers.caddy(shape):
            for case in SHAPES[shape]:
                response = observe(case, shape, self.tls)
                self.assertEqual(response.get("application", response["status"]), str(case.caddy), case)
                if case.difference:
                    response = case.difference.apply(response)
                if "application" in response:
                    response = forwarded_port(case.scheme).apply(response)
                responses.append(response)
        return responses

    def mismatches(self, shape: str, routes: str) -> list[str]:
        """Returns one line for each field that differs, which starts with the field's name."""
        lines = []
        with self.servers.gateway(routes):
            for case, expected in zip(SHAPES[shape], self.expected[shape], strict=True):
                actual = observe(case, shape, self.tls)
                request = f"{case.scheme} {case.host(shape)} {case.request} {case.headers}"
                for name in sorted(expected | actual):
                    if actual.get(name) != expected.get(name):
                        lines.append(f"{name}: expected {expected.get(name)!r}, got {actual.get(name)!r}: {request}")
        return lines

    def test_gateway_differs_from_caddy_only_as_listed(self) -> None:
        for shape in SHAPES:
            with self.subTest(shape):
                if lines := self.mismatches(shape, routes_of(shape)):
                    self.fail("\n".join(lines))

    def test_known_bad_routes_are_detected(self) -> None:
        for shape, correct, wrong, field in KNOWN_BAD_ROUTES:
            with self.subTest(shape, field=field):
                routes = routes_of(shape)
                self.assertIn(correct, routes)
                lines = self.mismatches(shape, routes.replace(correct, wrong))
                self.assertIn(field, {line.partition(":")[0] for line in lines})
