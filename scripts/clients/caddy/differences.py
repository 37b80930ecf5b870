"""The intended differences from Caddy, each with its reason and the gateway's exact values."""

from dataclasses import dataclass

from .servers import MODIFIED, PORTS

Observation = dict[str, str]
"""The status, the body and the compared headers. The body of a problem document is its code."""

SITE_HEADERS = ("strict-transport-security", "x-frame-options")


@dataclass(frozen=True)
class Difference:
    reason: str
    values: Observation
    """An empty value stands for an absent one."""
    replaces_response: bool = False
    """Only the site's headers remain of Caddy's response."""

    def apply(self, caddy: Observation) -> Observation:
        kept = {name: value for name, value in caddy.items() if name in SITE_HEADERS or not self.replaces_response}
        expected = {name: value for name, value in (kept | self.values).items() if value}
        assert expected != caddy, f"Caddy no longer differs: {self.reason}"
        return expected


def problem(reason: str, status: int, code: str, headers: Observation | None = None) -> Difference:
    values = {"status": str(status), "body": code, "content-type": "application/problem+json"}
    return Difference(reason, values | (headers or {}), replaces_response=True)


def forwarded_port(scheme: str) -> Difference:
    """Applies to every request that reaches an application."""
    return Difference("The gateway also reports its port.", {"seen-x-forwarded-port": str(PORTS[scheme])})


def normalized(target: str) -> Difference:
    return Difference("The application receives the normalized path that has matched.", {"seen-target": target})


def whole_file(reason: str, body: str) -> Difference:
    values = {"status": "200", "body": body, "content-length": str(len(body)), "content-range": ""}
    return Difference(reason, values | {"content-type": "text/css; charset=utf-8", "last-modified": MODIFIED})


def directory_redirect(location: str) -> Difference:
    values = {"location": location, "body": "", "content-type": ""}
    return Difference("The redirect to a directory keeps the query, and has no body.", values)


AMBIGUOUS = problem("Applications disagree on the meaning of this path.", 400, "invalid-request")
PROTECTED_SPELLING = problem("An application could read this as a protected path.", 400, "invalid-request")
UNKNOWN_HOST = problem("Caddy returns an empty 200 if no site matches.", 404, "route-not-found")
MISSING = problem("An error is a problem document, without the route's cache headers.", 404, "not-found")
UNPUBLISHED = problem("Hidden files and links that leave the root are not served.", 404, "not-found")
READ_ONLY = problem("Caddy 2.6 serves a file for any method.", 405, "method-not-allowed", {"allow": "GET, HEAD"})
CHALLENGE = problem(
    "An error is a problem document, and the challenge names its encoding (RFC 7617).",
    401,
    "unauthenticated",
    {"www-authenticate": 'Basic realm="restricted", charset="UTF-8"'},
)
NO_PASSWORD = Difference("The application does not receive the password.", {"seen-authorization": ""})
BARE_PREFIX = Difference("A prefix also matches the path without its trailing slash.", {"application": "api"})
CASE_SENSITIVE = Difference("Paths are case-sensitive (RFC 3986).", {"application": "web"})
KEEPS_QUERY = Difference("A redirect keeps the query.", {"location": "https://plane.test/spaces/?a=1"})
NO_CLIENT_PREFIX = Difference("Only a trusted proxy can report a prefix.", {"seen-x-forwarded-prefix": ""})
EMPTY_416 = Difference("The response has no text and no media type.", {"body": "", "content-type": ""})
EMPTY_412 = Difference("A response without a body has no media type.", {"content-type": ""})
SEVERAL_RANGES = whole_file("A server may ignore a request for several ranges (RFC 9110).", "0123456789")
UNKNOWN_UNIT = whole_file("A server must ignore an unknown range unit (RFC 9110).", "0123456789")
