"""A stand-in for the Secrets of the Kubernetes API, for the tests that run without
kube-apiserver."""

import json
import ssl
import threading
from base64 import b64decode
from contextlib import contextmanager
from datetime import UTC, datetime
from http.server import BaseHTTPRequestHandler, HTTPServer

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from tidefs.deploy.kubernetes import api
from tidefs.fs.tls.certificates import new_key, private_key

TOKEN, COLLECTION = "token-of-the-pod", "/api/v1/namespaces/storage/secrets"


class SecretsApi(HTTPServer):
    """``before`` maps a method to functions, of which each runs once before such a request. A
    function may return the (status, body) of the response."""

    def __init__(self):
        super().__init__(("127.0.0.1", 0), _Handler)
        self.stored, self.before, self.is_down = {}, {}, False

    def data(self, name):
        return {key: b64decode(value) for key, value in self.stored[name]["data"].items()}

    def answer(self, method, name, secret):
        if self.is_down:
            return 503, {"message": "the API is down"}
        if self.before.get(method) and (response := self.before[method].pop(0)()):
            return response
        name = name or secret["metadata"]["name"]
        found = self.stored.get(name)
        if found is None and method != "POST":
            return 404, {"message": "not found"}
        if method == "GET":
            return 200, found
        version = found["metadata"]["resourceVersion"] if found else None
        if secret["metadata"].get("resourceVersion") != version:
            return 409, {"message": "conflict"}
        secret["metadata"]["resourceVersion"] = f"{version}+"
        self.stored[name] = secret
        return 200, secret


class _Handler(BaseHTTPRequestHandler):
    disable_nagle_algorithm = True

    def respond(self):
        assert self.headers["Authorization"] == f"Bearer {TOKEN}"
        assert self.path.startswith(COLLECTION)
        secret = json.loads(self.rfile.read(int(self.headers["Content-Length"] or 0)) or "null")
        status, body = self.server.answer(self.command, self.path[len(COLLECTION) + 1 :], secret)
        encoded = json.dumps(body).encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(encoded)))
        self.end_headers()
        self.wfile.write(encoded)

    do_GET = do_POST = do_PUT = respond  # noqa: N815

    def log_message(self, *_):
        pass


def self_signed(key):
    name, private = x509.Name.from_rfc4514_string("CN=localhost"), private_key(key)
    validity = datetime(2000, 1, 1, tzinfo=UTC), datetime(2200, 1, 1, tzinfo=UTC)
    return (
        x509.CertificateBuilder(name, name, private.public_key(), 1, *validity)
        .add_extension(x509.SubjectAlternativeName([x509.DNSName("localhost")]), critical=False)
        .sign(private, hashes.SHA256())
        .public_bytes(serialization.Encoding.PEM)
    )


@contextmanager
def secrets_api(account, monkeypatch):
    """Serve the API, and give this process a service account for it in the directory."""
    key = new_key()
    account.mkdir()
    files = {
        "key": key,
        "ca.crt": self_signed(key),
        "token": TOKEN.encode(),
        "namespace": b"storage",
    }
    for name, content in files.items():
        (account / name).write_bytes(content)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(account / "ca.crt", account / "key")
    with SecretsApi() as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        monkeypatch.setattr(api, "ACCOUNT", account)
        monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "localhost")
        monkeypatch.setenv("KUBERNETES_SERVICE_PORT", str(server.server_port))
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        try:
            yield server
        finally:
            server.shutdown()
