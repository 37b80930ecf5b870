"""The actions of a user, each with the result that it must have."""

import time
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass

import httpx

from .browser import ORIGIN, TIMEOUT_SECONDS, Browser
from .servers import COOKIE_REFRESH_SECONDS, PROVIDER_URL, ProxyName


@dataclass(frozen=True)
class Scenario:
    name: str
    run: Callable[[Browser], object]
    expected: object
    # Traefik's open-source edition has no JWT middleware, and its rate limit is a separate one.
    is_gateway_only: bool = False
    # The result behind Traefik, if the guide states a difference.
    behind_traefik: object = None

    def expected_behind(self, proxy: ProxyName) -> object:
        if proxy == "traefik" and self.behind_traefik is not None:
            return self.behind_traefik
        return self.expected


def received_header(response: httpx.Response, name: str) -> object:
    """Returns the values of a header that the application received, or the status of any other response."""
    if response.status_code != 200:
        return response.status_code
    return response.json()["headers"].get(name)


def user_of(response: httpx.Response) -> object:
    return received_header(response, "x-auth-request-email")


def wait_until_refresh_is_due() -> None:
    # oauth2-proxy truncates the age of a session to seconds.
    time.sleep(COOKIE_REFRESH_SECONDS + 1.1)


def rejected_grants(browser: Browser) -> int:
    return int(browser.get(f"{PROVIDER_URL}/rejected-grants").text)


def anonymous(browser: Browser) -> object:
    response = browser.get("/orders", headers={"x-auth-request-email": "root@example.com"})
    return response.status_code, response.headers.get("location", "").partition("?")[0]


def login(browser: Browser) -> object:
    response = browser.log_in("ada", "/orders?page=2&sort=a%20b")
    return str(response.url), user_of(response), response.http_version == browser.http_version


def logout(browser: Browser) -> object:
    browser.log_in("ada")
    browser.get("/oauth2/sign_out")
    return browser.get("/").status_code


def many_requests(browser: Browser) -> object:
    browser.log_in("bob")
    responses = [browser.get("/", headers={"x-auth-request-email": "root@example.com"}) for _ in range(400)]
    return dict(Counter(str(user_of(response)) for response in responses))


def upload(browser: Browser) -> object:
    browser.log_in("ada")
    with_length = browser.post("/", content=b"x" * 100_000)
    streamed = browser.post("/", content=iter([b"x" * 50_000] * 2))
    return with_length.json()["size"], streamed.json()["size"]


def check_headers(browser: Browser) -> object:
    forged = {f"x-forwarded-{name}": "forged" for name in ("for", "host", "method", "port", "proto", "uri")}
    check = browser.put("/described/a?b=c", content=b"data", headers=forged | {"x-real-ip": "forged"}).json()
    names = ["host", "content-length", "transfer-encoding", "x-real-ip", *forged]
    return {name: check["headers"][name] for name in names if name in check["headers"]}


def refresh(browser: Browser) -> object:
    browser.log_in("ada")
    rejected_before = rejected_grants(browser)
    renewals = []
    for target in ("/", "/?status=404", "/stopped", "/"):
        session = browser.session()
        wait_until_refresh_is_due()
        status = browser.get(target).status_code
        renewals.append((status, browser.session() != session))
    return renewals, rejected_grants(browser) - rejected_before


def split_cookie(browser: Browser) -> object:
    browser.log_in("admin")
    session = browser.session()
    browser.cookies.delete("cart")
    wait_until_refresh_is_due()
    response = browser.get("/")
    renewed = [name for name, value in browser.session().items() if value != session[name]]
    return user_of(response), len(renewed) >= 3 and len(renewed) == len(session), browser.cookies.get("cart")


def websocket(browser: Browser) -> object:
    browser.log_in("ada")
    session = browser.session()
    rejected_before = rejected_grants(browser)
    wait_until_refresh_is_due()
    with browser.open_websocket("/chat") as connection:
        is_renewed = browser.session() != session
        connection.send("hello")
        echo = connection.recv(TIMEOUT_SECONDS)
    wait_until_refresh_is_due()
    browser.get("/")
    can_refresh_again = rejected_grants(browser) == rejected_before
    return echo, is_renewed, can_refresh_again


def anonymous_websocket(browser: Browser) -> object:
    # The WebSocket library would follow the redirect.
    handshake = {
        "connection": "upgrade",
        "upgrade": "websocket",
        "sec-websocket-version": "13",
        "sec-websocket-key": "AAAAAAAAAAAAAAAAAAAAAA==",
    }
    with Browser(browser.certificate, "HTTP/1.1") as http1_browser:
        return http1_browser.get("/chat", headers=handshake).status_code


def large_token(browser: Browser) -> object:
    browser.log_in("admin")
    token = browser.get("/oauth2/auth").headers["authorization"].removeprefix("Bearer ")
    browser.cookies.clear()
    responses = [
        browser.get("/api", headers={"authorization": f"Bearer {token}"}),
        browser.get("/api", headers={"cookie": f"id={token}"}),
        browser.get("/api"),
    ]
    return len(token) > 8192, [received_header(response, "x-quartet-auth-subject") for response in responses]


def rate_limit(browser: Browser) -> object:
    user = f"user{browser.http_version[-1]}"
    # Each redirect sets a cookie, which a flooding client would not return.
    forged = {"x-auth-request-email": f"{user}@example.com", "cookie": f"guess={user}"}
    anonymous_statuses = Counter(browser.get("/limited", headers=forged).status_code for _ in range(40))
    browser.log_in(user)
    user_statuses = Counter(browser.get("/limited").status_code for _ in range(10))
    return dict(anonymous_statuses), dict(user_statuses)


CHECK_HEADERS = {
    "host": ["127.0.0.1:9001"],
    "x-real-ip": ["127.0.0.1"],
    "x-forwarded-for": ["127.0.0.1"],
    "x-forwarded-host": ["app.example:8443"],
    "x-forwarded-method": ["PUT"],
    "x-forwarded-port": ["8443"],
    "x-forwarded-proto": ["https"],
    "x-forwarded-uri": ["/described/a?b=c"],
}
ADA = ["ada@example.com"]

SCENARIOS = [
    Scenario("an anonymous client is redirected to the provider", anonymous, (302, f"{PROVIDER_URL}/auth")),
    Scenario("a login returns to the requested URL", login, (f"{ORIGIN}/orders?page=2&sort=a%20b", ADA, True)),
    Scenario("a logout ends the session", logout, 302),
    Scenario("400 requests have the user's identity", many_requests, {"['bob@example.com']": 400}),
    Scenario("a request body reaches the application", upload, (100_000, 100_000)),
    Scenario("the service receives the public URL", check_headers, CHECK_HEADERS),
    Scenario("every response renews the cookie", refresh, ([(200, True), (404, True), (502, True), (200, True)], 0)),
    Scenario("all parts of a split cookie are renewed", split_cookie, (["admin@example.com"], True, "1")),
    Scenario(
        "a WebSocket opens while a refresh is due",
        websocket,
        ("ada@example.com: hello", True, True),
        behind_traefik=("ada@example.com: hello", False, False),
    ),
    Scenario("an anonymous WebSocket is redirected", anonymous_websocket, 302),
    Scenario("an 8 KiB token reaches Node.js", large_token, (True, [["admin"], ["admin"], 401]), is_gateway_only=True),
    Scenario(
        "a flood is limited, and the user keeps the quota",
        rate_limit,
        ({302: 5, 429: 35}, {200: 5, 429: 5}),
        is_gateway_only=True,
    ),
]
