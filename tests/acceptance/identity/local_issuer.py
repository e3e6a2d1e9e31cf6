"""An OpenID Connect provider that signs whatever claims a test needs."""

import http.server
import json
import ssl
import threading
import time

import jwt
from cluster import PORTS, self_signed
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from jwt.algorithms import ECAlgorithm, RSAAlgorithm


class Key:
    def __init__(self, name, algorithm="RS256", **fields):
        self.name, self.algorithm = name, algorithm
        if algorithm == "ES256":
            self.private, kind = ec.generate_private_key(ec.SECP256R1()), ECAlgorithm
        else:
            self.private, kind = rsa.generate_private_key(65537, 2048), RSAAlgorithm
        self.jwk = kind.to_jwk(self.private.public_key(), as_dict=True) | {"kid": name, "use": "sig"} | fields

    def sign(self, claims, algorithm=None, **headers):
        """Returns a token with these claims, which lasts five minutes unless they say otherwise. `None` omits a claim."""
        now = int(time.time())
        claims = {name: value for name, value in ({"iat": now, "exp": now + 300} | claims).items() if value is not None}
        payload = json.dumps(claims).encode()
        algorithm = algorithm or self.algorithm
        return jwt.PyJWS().encode(payload, jwt.Key.load(self.private, algorithm), algorithm, {"kid": self.name} | headers)


class LocalIssuer:
    def __init__(self, test):
        self.port = next(PORTS)
        self.url = f"https://localhost:{self.port}/realm"
        self.ca, self.tls_key = self_signed(test.root, f"issuer-{self.port}")
        self.keys = [Key("first", alg="RS256")]
        self.requests = []
        self.server = None
        self.start()
        test.addCleanup(self.stop)

    def settings(self, **more):
        return {"url": self.url, "audience": "balsa", "groups_claim": "groups", "ca": str(self.ca)} | more

    def claims(self, sub="alice", **more):
        return {"iss": self.url, "aud": "balsa", "sub": sub} | more

    def token(self, sub="alice", **more):
        return self.keys[0].sign(self.claims(sub, **more))

    def start(self):
        issuer = self

        class Handler(http.server.BaseHTTPRequestHandler):
            def do_GET(self):
                issuer.requests.append(self.path)
                discovery = {"issuer": issuer.url, "jwks_uri": f"{issuer.url}/keys"}
                document = {"keys": [key.jwk for key in issuer.keys]} if self.path.endswith("/keys") else discovery
                body = json.dumps(document).encode()
                self.send_response(200)
                self.send_header("Content-Length", str(len(body)))
                self.end_headers()
                self.wfile.write(body)

            def log_message(self, *_):
                pass

        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(self.ca, self.tls_key)
        self.server = http.server.ThreadingHTTPServer(("127.0.0.1", self.port), Handler)
        self.server.socket = tls.wrap_socket(self.server.socket, server_side=True)
        threading.Thread(target=self.server.serve_forever, daemon=True).start()

    def stop(self):
        self.server.shutdown()
        self.server.server_close()
