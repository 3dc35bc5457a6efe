"""A process of ``tidefs dashboard``, and plain HTTP requests to it."""

import http.client
import json
import signal
import subprocess
import tempfile
from contextlib import closing, contextmanager
from typing import NamedTuple
from urllib.parse import urlsplit

from tidefs.tests.live_cluster import TIDEFS


class Reply(NamedTuple):
    status: int
    headers: http.client.HTTPMessage
    body: bytes

    def json(self):
        return json.loads(self.body)


class Dashboard:
    """A context manager. At its end, the process must exit with 0 and without a traceback."""

    def __init__(self, source, *options, env=None):
        self._log = tempfile.TemporaryFile("a+")  # noqa: SIM115 - closed by __exit__
        self.process = subprocess.Popen(
            [*TIDEFS, "dashboard", str(source), "--port", "0", *map(str, options)],
            stdout=subprocess.PIPE,
            stderr=self._log,
            text=True,
            env=env,
        )
        self.url = self.process.stdout.readline().strip()
        assert self.url, self.log()
        self.port = urlsplit(self.url).port
        self.origin = f"http://127.0.0.1:{self.port}"
        self.secret = self.url.rpartition("=")[2]

    def __enter__(self):
        return self

    def __exit__(self, *error):
        try:
            code, log = self.stop(), self.log()
        finally:
            self.process.kill()
            self.process.stdout.close()
            self._log.close()
        assert (code, "Traceback" in log, self.secret in log) == (0, False, False), log

    def stop(self, number=signal.SIGINT):
        """Send a signal, and return the exit code."""
        self.process.send_signal(number)
        return self.process.wait()

    def log(self):
        """The standard error so far."""
        self._log.seek(0)
        return self._log.read()

    @contextmanager
    def response(self, method, path, body=None, **headers):
        """An unread response. The request has the secret, unless ``Authorization=None``."""
        headers = {"Authorization": f"Bearer {self.secret}", **headers}
        headers = {name.replace("_", "-"): text for name, text in headers.items() if text}
        if not isinstance(body, bytes | None):
            body = json.dumps(body)
        with closing(http.client.HTTPConnection("127.0.0.1", self.port)) as connection:
            connection.request(method, path, body, headers)
            with connection.getresponse() as response:
                yield response

    def request(self, method, path, body=None, **headers):
        with self.response(method, path, body, **headers) as response:
            return Reply(response.status, response.headers, response.read())

    def get(self, path, **headers):
        return self.request("GET", path, **headers)

    def post(self, path, body, **headers):
        return self.request("POST", path, body, **headers)

    @contextmanager
    def events(self, *feeds):
        """An iterator over the events of feeds, each as ``{"value": ...}`` or ``{"error":
        ...}``."""
        with self.response("GET", f"/api/events?feeds={','.join(feeds)}") as response:
            assert response.status == 200
            yield (json.loads(line[5:]) for line in response if line.startswith(b"data:"))
