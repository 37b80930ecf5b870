"""The requests for each shape."""

import base64
from dataclasses import dataclass, field, replace

from . import differences as intended
from .servers import MODIFIED

CURRENT_ETAG = "(current ETag)"
EARLIER = "Sun, 01 Jan 2023 00:00:00 GMT"


@dataclass(frozen=True)
class Case:
    request: str
    caddy: str | int
    """The application that Caddy selects, or else its status. This catches a mistake that both files share."""
    difference: intended.Difference | None = None
    headers: dict[str, str] = field(default_factory=dict)
    scheme: str = "https"
    subdomain: str = ""

    def host(self, shape: str) -> str:
        return f"{self.subdomain}.{shape}.test".lstrip(".")


def login(credentials: str, scheme: str = "Basic") -> dict[str, str]:
    return {"authorization": f"{scheme} {base64.b64encode(credentials.encode()).decode()}"}


def with_https_redirects(cases: list[Case]) -> list[Case]:
    """Adds each request over HTTP, where it gets a redirect before any route applies."""
    plain = [case for case in cases if CURRENT_ETAG not in "".join(case.headers.values())]
    return cases + [replace(case, scheme="http", caddy=308, difference=None) for case in plain]


ADA = login("ada:sés:ame")
CLIENT_CLAIMS = {
    "x-forwarded-for": "192.0.2.1",
    "x-forwarded-host": "other.test",
    "x-forwarded-port": "1",
    "x-forwarded-proto": "https",
    "x-real-ip": "192.0.2.1",
}
DIGITS = "GET /assets/digits.css"

PLANE = [
    Case("GET /", "web"),
    Case("HEAD /unknown/path/", "web"),
    Case("GET /spaces", 301),
    Case("GET /spaces?a=1", 301, intended.KEEPS_QUERY),
    Case("HEAD /god-mode", 301),
    Case("GET /spaces/", "admin"),
    Case("GET /god-mode/users", "admin"),
    Case("GET /spaceship", "web"),
    Case("GET /api", "web", intended.BARE_PREFIX),
    Case("GET /api/", "api"),
    Case("GET /apiary", "web"),
    Case("GET /API/a", "api", intended.CASE_SENSITIVE),
    Case("GET /%61pi/a", "api", intended.normalized("/api/a")),
    Case("POST /auth/login?next=%2f..%2Fa+b&c", "api"),
    Case("GET /live/page", "stream"),
    Case("GET /uploads", "storage"),
    Case("PUT /uploads/a%20%C3%A9%2Fb", "storage"),
    Case("GET /live/../api/a", "api", intended.AMBIGUOUS),
    Case("GET /live/%2E%2E/api/a", "api", intended.AMBIGUOUS),
    Case("GET /api/./a", "api", intended.AMBIGUOUS),
    Case("GET /api//a", "api", intended.AMBIGUOUS),
    Case("GET /api%2Fa", "api", intended.AMBIGUOUS),
]
SUPABASE = [
    *(Case(f"POST /{name}/v1/a", "api") for name in ("auth", "functions", "realtime", "rest", "storage")),
    Case("GET /rest/v1/a", "api", headers={"authorization": "Bearer key"}),
    Case("POST /graphql/v1", "api"),
    Case("GET /mcp?a=1", "api"),
    *(Case(f"GET {path}", 401, intended.CHALLENGE) for path in ("/", "/mcp/", "/graphql/v1/a", "/rest/v10/a")),
    Case("GET /rest/v1/../../project", 401, intended.AMBIGUOUS),
    Case("GET /", "admin", intended.NO_PASSWORD, ADA),
    Case("POST /project", "admin", intended.NO_PASSWORD, login("ada:sés:ame", "basic")),
    *(Case("GET /", 401, intended.CHALLENGE, login(text)) for text in ("ada:sés", "ada:", "ada", "ADA:sés:ame")),
    Case("GET /", 401, intended.CHALLENGE, {"authorization": "Basic !"}),
]
FASTAPI = [
    *(Case(f"GET {path}", "api", subdomain="api") for path in ("/docs", "/openapi.json", "/v1/items", "/broker/a")),
    Case("GET /", 401, intended.CHALLENGE, subdomain="admin"),
    Case("GET /metrics", "admin", intended.NO_PASSWORD, ADA, subdomain="admin"),
    *(Case(f"GET {path}", 200) for path in ("/", "/items/7?a=1", "/items/", "/assets/", "/assets/guide/")),
    Case("HEAD /items/7", 200),
    Case("GET /items/7", 304, headers={"if-none-match": CURRENT_ETAG}),
    Case(DIGITS, 200),
]
NETBIRD = [
    Case("GET /peers", "web"),
    Case("GET /api", "api"),
    Case("DELETE /api/peers/1", "api"),
    Case("POST /management.ManagementService/Login", "api"),
    Case("POST /signalexchange.SignalExchange/Send", "stream", headers=CLIENT_CLAIMS),
    Case("POST /signalexchange.SignalExchanges/Send", "web"),
]
SENTRY = [
    *(Case(f"POST /api/{path}", "api") for path in ("1/", "42/envelope/?a=1", "store/", "0/relays/a")),
    *(Case(f"GET /api/{path}", "web") for path in ("0/a", "01/", "42", "42?a=/", "4a/", "a/api/1/")),
    Case("GET /api/%34/a", "api", intended.normalized("/api/4/a")),
    Case("GET /", "web", headers=CLIENT_CLAIMS | {"x-request-id": "chosen"}),
    *(Case(f"GET {path}", "web") for path in ("/_assets/a.js?v=1", "/_assets/", "/_static/a.js", "/js-sdks")),
    Case("GET /js-sdk/digits.css", 200),
    Case("GET /js-sdk/guide/", 200),
    Case("GET /js-sdk/guide", 308, intended.directory_redirect("/js-sdk/guide/")),
]
HARBOR = [
    Case("GET /", "web", headers=CLIENT_CLAIMS),
    Case("GET /", "web", intended.NO_CLIENT_PREFIX, {"x-forwarded-prefix": "/other"}),
    Case("GET /v2/", "api", headers=ADA),
    Case("HEAD /v2/a/blobs/sha256:00", "api"),
    Case("GET /api/repositories/a%252Fb", "api"),
    Case("POST /c/login", "api"),
    Case("GET /catalog", "web"),
    Case("GET /service/token", "api"),
    Case("GET /v1/routes", 404),
    Case("HEAD /v1/", 404),
    *(Case(f"POST /service/{path}", 404) for path in ("notifications", "notifications/a", "%6Eotifications")),
    Case("GET /service/Notifications", 404, intended.PROTECTED_SPELLING),
    Case("GET /service/notifications;a", "api", intended.PROTECTED_SPELLING),
]
MASTODON = [
    *(Case(f"GET {path}", "web") for path in ("/", "/@ada", "/.well-known/webfinger?a=1", "/private.html")),
    Case("GET /api/v1/streaming", "stream"),
    Case("GET /app.html", 200),
    Case("POST /app.html", "web"),
    Case("GET /.well-known/policy.html", 200),
    *(Case(f"GET /assets/{name}", 200) for name in ("a%20%C3%A9+.css", "empty.css?v=1", "inside.css", "guide/")),
    Case("GET /assets/guide?a=1", 308, intended.directory_redirect("/assets/guide/?a=1")),
    Case("GET /assets/", 404, intended.MISSING),
    Case("GET /packs/missing.js", 404, intended.MISSING),
    Case("GET /assets/.hidden.html", 200, intended.UNPUBLISHED),
    Case("GET /assets/outside.html", 200, intended.UNPUBLISHED),
    Case("GET /assets/..%2F..%2Fprivate.html", "web", intended.AMBIGUOUS),
    Case("HEAD /assets/digits.css", 200),
    Case("POST /assets/digits.css", 200, intended.READ_ONLY),
    *(Case(DIGITS, 206, headers={"range": f"bytes={span}"}) for span in ("2-4", "7-", "-3", "8-99", "-99")),
    Case(DIGITS, 416, intended.EMPTY_416, {"range": "bytes=10-"}),
    Case(DIGITS, 206, intended.SEVERAL_RANGES, {"range": "bytes=0-1,4-5"}),
    Case(DIGITS, 416, intended.UNKNOWN_UNIT, {"range": "lines=0-1"}),
    *(Case(DIGITS, 206, headers={"range": "bytes=2-4", "if-range": current}) for current in (MODIFIED, CURRENT_ETAG)),
    *(Case(DIGITS, 200, headers={"range": "bytes=2-4", "if-range": stale}) for stale in (EARLIER, '"old"')),
    Case(DIGITS, 304, headers={"if-modified-since": MODIFIED}),
    Case(DIGITS, 200, headers={"if-modified-since": EARLIER}),
    *(Case(DIGITS, 304, headers={"if-none-match": tags}) for tags in (CURRENT_ETAG, f'"a", W/{CURRENT_ETAG}', "*")),
    Case(DIGITS, 200, headers={"if-none-match": '"old"', "if-modified-since": MODIFIED}),
    Case(DIGITS, 200, headers={"if-match": CURRENT_ETAG}),
    Case(DIGITS, 412, intended.EMPTY_412, {"if-match": '"old"'}),
    Case(DIGITS, 412, intended.EMPTY_412, {"if-unmodified-since": EARLIER}),
]
UNKNOWN_HOST = Case("GET /a", 200, intended.UNKNOWN_HOST, scheme="http", subdomain="unknown")

SHAPES = {
    "plane": with_https_redirects(PLANE),
    "supabase": with_https_redirects(SUPABASE),
    "fastapi": [*with_https_redirects(FASTAPI), UNKNOWN_HOST],
    "netbird": with_https_redirects(NETBIRD),
    "sentry": SENTRY + [replace(case, scheme="http") for case in SENTRY],
    "harbor": with_https_redirects(HARBOR),
    "mastodon": with_https_redirects(MASTODON),
}
