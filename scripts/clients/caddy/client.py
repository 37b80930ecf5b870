"""Sends a request exactly as it is written, and records the compared parts of the response."""

import http.client
import json
import re
import socket
import ssl
from contextlib import closing

from qa.servers import TIMEOUT_SECONDS, Response

from .cases import CURRENT_ETAG, Case
from .differences import Observation
from .servers import LOOPBACK, PORTS

CLIENT_ADDRESS = "127.0.0.7"
COMPARED_HEADERS = {
    "access-control-allow-origin",
    "allow",
    "application",
    "cache-control",
    "content-disposition",
    "content-range",
    "content-type",
    "location",
    "strict-transport-security",
    "www-authenticate",
    "x-frame-options",
    "x-request-id",
}
UUID = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")


def send(case: Case, host: str, headers: dict[str, str], tls: ssl.SSLContext) -> Response:
    method, target = case.request.split(" ")
    with closing(http.client.HTTPConnection(LOOPBACK)) as connection:
        address = (LOOPBACK, PORTS[case.scheme])
        connection.sock = socket.create_connection(address, TIMEOUT_SECONDS, (CLIENT_ADDRESS, 0))
        if case.scheme == "https":
            connection.sock = tls.wrap_socket(connection.sock, server_hostname=host)
        body = b"payload" if method in ("POST", "PUT") else None
        connection.request(method, target, body, {"host": host} | headers)
        response = connection.getresponse()
        received = {name.lower(): response.getheader(name, "") for name in response.headers}
        return Response(response.status, received, response.read())


def observe(case: Case, shape: str, tls: ssl.SSLContext) -> Observation:
    host = case.host(shape)
    headers = dict(case.headers)
    for name, value in case.headers.items():
        if CURRENT_ETAG in value:
            headers[name] = value.replace(CURRENT_ETAG, send(case, host, {}, tls).headers["etag"])
    response = send(case, host, headers, tls)

    observed = {"status": str(response.status), "body": response.body.decode()}
    request_id = response.headers.get("x-request-id", "")
    for name, value in response.headers.items():
        if name in COMPARED_HEADERS or name.startswith("seen-"):
            observed[name] = "(request ID)" if value == request_id and UUID.fullmatch(value) else value
    if response.status == 200:
        observed["content-length"] = response.headers.get("content-length", "")
        observed["last-modified"] = response.headers.get("last-modified", "")
    if response.body and observed.get("content-type") == "application/problem+json":
        observed["body"] = json.loads(response.body)["code"]
    return {name: value for name, value in observed.items() if value}
