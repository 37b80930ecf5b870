"""Tokens from PyJWT, with every algorithm that the gateway accepts."""

import json
import subprocess
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

import jwt

from .clients import request, seen
from .lanes import Lane
from .scenarios import Scenario

KEY_OPTIONS = {
    "RS256 RS384 RS512 PS256 PS384 PS512": "-algorithm RSA",
    "ES256": "-algorithm EC -pkeyopt ec_paramgen_curve:P-256",
    "ES384": "-algorithm EC -pkeyopt ec_paramgen_curve:P-384",
    "EdDSA": "-algorithm ED25519",
}


class Issuer:
    """Serves a JWKS until the process exits."""

    def __init__(self) -> None:
        self.keys: dict[str, bytes] = {}
        for algorithms, options in KEY_OPTIONS.items():
            key = subprocess.run(["openssl", "genpkey", *options.split()], capture_output=True, check=True).stdout
            self.keys |= dict.fromkeys(algorithms.split(), key)
        document = json.dumps({"keys": [self.public_key(algorithm) for algorithm in self.keys]}).encode()

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                self.send_response_only(200)
                self.end_headers()
                self.wfile.write(document)

        self.server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        threading.Thread(target=self.server.serve_forever, daemon=True).start()

    def public_key(self, name: str) -> dict[str, Any]:
        algorithm: Any = jwt.get_algorithm_by_name(name)
        public = algorithm.prepare_key(self.keys[name]).public_key()
        return {**algorithm.to_jwk(public, as_dict=True), "kid": name, "alg": name}

    def route(self, lane: Lane) -> str:
        scheme, tls = ("https", f"tls.ca_file = '{lane.certificate}'") if lane.has_tls else ("http", "")
        return (
            f"[routes.private]\nmatch.path_prefix = '/node/private'\n{tls}\n"
            f"endpoints = ['{scheme}://127.0.0.1:{lane.ports['node']}']\n"
            f"auth.jwt = {{ jwks_url = 'http://127.0.0.1:{self.server.server_port}', issuer = 'i', audience = 'a' }}\n"
        )

    def admitted(self, lane: Lane) -> object:
        """Returns the algorithms for which a valid token has an identity and one for another key is rejected."""

        def call(algorithm: str, key_id: str) -> Any:
            claims = {"iss": "i", "aud": "a", "sub": "s", "exp": time.time() + 600}
            token = jwt.encode(claims, self.keys[algorithm], algorithm, {"kid": key_id})
            return seen(request(lane, "node", "/private?a", token=token), "headers")

        names = list(self.keys)
        return [
            name
            for other, name in zip(names[-1:] + names, names, strict=False)
            if call(name, other) == 401 and "x-quartet-auth-subject" in call(name, name)
        ]

    def scenario(self) -> Scenario:
        return Scenario(
            "JWT: algorithms", self.admitted, [], (list(self.keys), "RSA, ECDSA (P-256 and P-384) or Ed25519")
        )
