"""An HTTP and WebSocket client with a cookie jar, which fills in the provider's forms."""

import re
import socket
import ssl
from pathlib import Path

import httpx
from websockets.sync.client import ClientConnection, connect

from .servers import PUBLIC_HOST, PUBLIC_PORT

ORIGIN = f"https://{PUBLIC_HOST}:{PUBLIC_PORT}"
SESSION_COOKIE = re.compile(r"_oauth2_proxy(_\d+)?")
TIMEOUT_SECONDS = 60


class LoopbackTransport(httpx.HTTPTransport):
    """Connects to loopback for the public host, which has no DNS record."""

    def handle_request(self, request: httpx.Request) -> httpx.Response:
        local_request = httpx.Request(
            request.method,
            request.url.copy_with(host="127.0.0.1"),
            headers=request.headers,
            stream=request.stream,
            extensions={**request.extensions, "sni_hostname": PUBLIC_HOST},
        )
        return super().handle_request(local_request)


class Browser(httpx.Client):
    def __init__(self, certificate: Path, http_version: str) -> None:
        self.certificate = certificate
        self.http_version = http_version
        transport = LoopbackTransport(verify=self.tls_context(), http2=http_version == "HTTP/2")
        super().__init__(base_url=ORIGIN, transport=transport, timeout=TIMEOUT_SECONDS, trust_env=False)

    def tls_context(self) -> ssl.SSLContext:
        return ssl.create_default_context(cafile=self.certificate)

    def log_in(self, user: str, target: str = "/") -> httpx.Response:
        """Requests `target`, submits the provider's login and consent forms, and returns the last response."""
        response = self.get(target, follow_redirects=True)
        for prompt in ("login", "consent"):
            form = re.search(r'<form [^>]*action="([^"]+)"', response.text)
            if form is None:
                raise RuntimeError(f"expected the {prompt} form, but got {response.status_code}: {response.text[:200]}")
            fields = {"prompt": prompt, "login": user, "password": "any"}
            response = self.post(response.url.join(form[1]), data=fields, follow_redirects=True)
        return response

    def session(self) -> dict[str, str | None]:
        """Returns the cookies of oauth2-proxy's session."""
        return {cookie.name: cookie.value for cookie in self.cookies.jar if SESSION_COOKIE.fullmatch(cookie.name)}

    def open_websocket(self, target: str) -> ClientConnection:
        """Sends the cookies with the handshake, and stores those of the 101 response."""
        request = self.build_request("GET", target)
        connection = connect(
            f"wss://{PUBLIC_HOST}:{PUBLIC_PORT}{target}",
            sock=socket.create_connection(("127.0.0.1", PUBLIC_PORT)),
            ssl=self.tls_context(),
            additional_headers={"cookie": request.headers.get("cookie", "")},
            open_timeout=TIMEOUT_SECONDS,
        )
        assert connection.response is not None
        headers = list(connection.response.headers.raw_items())
        self.cookies.extract_cookies(httpx.Response(101, headers=headers, request=request))
        return connection
