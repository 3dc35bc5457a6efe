"""The command and its guard, without a browser. The cluster is stopped: the guard needs none."""

import re
import signal
import socket
import subprocess
import sys

import pytest
from starlette.routing import Route
from tidefs.deploy.admin.connection import open_connection
from tidefs.deploy.api.admin.asynchronous import AsyncAdmin
from tidefs.deploy.api.admin.connecting import TIMEOUT_S
from tidefs.deploy.dashboard import app, guard, server
from tidefs.deploy.dashboard.context import Context
from tidefs.deploy.dashboard.feeds import Feeds
from tidefs.deploy.local_cluster.cluster import make_directory, open_or_create
from tidefs.deploy.local_cluster.cluster_file import EMBEDDED
from tidefs.deploy.terminal.exits import Exit, Failure
from tidefs.fs.ports.clock import RealClock
from tidefs.fs.ports.randomness import RealRandomness
from tidefs.tests.deploy.dashboard.running import Dashboard
from tidefs.tests.tidy.packages import ROOT

STATIC = ROOT / "deploy/dashboard/static"


@pytest.fixture(scope="module")
def stopped(tmp_path_factory):
    directory = make_directory(tmp_path_factory.mktemp("guard") / "cluster")
    return open_or_create(directory, EMBEDDED)[0].directory


@pytest.fixture(scope="module")
def guarded(stopped):
    with Dashboard(stopped) as running:
        yield running


async def test_every_route_needs_the_secret_and_every_change_the_option(guarded, stopped, nursery):
    async with open_connection(stopped, timeout=TIMEOUT_S) as connection:
        context = Context(AsyncAdmin(connection), connection, Feeds(nursery), nursery)
        routes: list[Route] = [route for page in app.PAGES for route in page(context)]
    assert len(routes) > 10
    for route in routes:
        for method in route.methods - {"HEAD"}:
            assert guarded.request(method, route.path, Authorization=None).status == 401
            if method != "GET" and route.path not in app.HARMLESS:
                reply = guarded.request(method, route.path, {})
                assert (reply.status, reply.json()) == (403, {"error": guard.READ_ONLY})


@pytest.mark.parametrize("path", ["/", "/api/session", "/api/events?feeds=status", "/missing"])
def test_a_request_without_the_secret_is_refused(guarded, stopped, path):
    secret = guarded.secret
    for wrong in (
        None,
        "Bearer ",
        f"Bearer {secret[:-1]}",
        f"Bearer {secret}0",
        "Bearer é",
        secret,
    ):
        reply = guarded.get(path, Authorization=wrong)
        assert reply.status == 401
        assert str(stopped).encode() not in reply.body


def test_only_the_page_takes_the_secret_from_its_url(guarded):
    page = guarded.get(f"/?secret={guarded.secret}", Authorization=None)
    assert page.status == 200
    assert guarded.secret.encode() not in page.body
    assert "set-cookie" not in page.headers
    for path in ("/?secret=%ff", f"/api/session?secret={guarded.secret}"):
        assert guarded.get(path, Authorization=None).status == 401


@pytest.mark.parametrize(
    "headers",
    [
        {"Host": "example.test"},
        {"Host": "127.0.0.1.example.test"},
        {"Host": "localhost:80@example.test"},
        {"Host": "example.test", "Origin": "http://example.test"},
        {"Origin": "http://example.test"},
        {"Origin": "http://127.0.0.1:1"},
        {"Origin": "null"},
        {"Sec_Fetch_Site": "same-site"},
        {"Sec_Fetch_Site": "cross-site", "Sec_Fetch_Dest": "iframe"},
    ],
)
def test_another_host_or_origin_is_refused_despite_the_secret(guarded, headers):
    for path in ("/", "/api/session", "/static/app.js"):
        assert guarded.get(path, **headers).status == 403
    assert guarded.post("/api/ticket", {"url": "/"}, **headers).status == 403


@pytest.mark.parametrize("host", ["localhost:9000", "127.0.0.1:9000", "[::1]:9000", "localhost"])
def test_a_forwarded_port_is_accepted(guarded, host):
    headers = {"Host": host, "Origin": f"http://{host}", "Sec_Fetch_Site": "same-origin"}
    assert guarded.post("/api/ticket", {"url": "/"}, **headers).status == 200


def test_a_link_on_another_site_opens_only_the_page(guarded):
    link = {"Sec_Fetch_Site": "cross-site", "Sec_Fetch_Dest": "document"}
    assert guarded.get("/", **link).status == 200
    assert guarded.get("/api/session", **link).status == 403


def test_a_ticket_is_valid_for_reading_one_url(guarded):
    url = guarded.post("/api/ticket", {"url": "/api/session?a=1"}).json()["url"]
    assert guarded.secret not in url
    assert guarded.get(url, Authorization=None).status == 200
    for other in (url.replace("a=1", "a=2"), url.replace("ticket=", "ticket=9"), f"{url}&a=2"):
        assert guarded.get(other, Authorization=None).status == 401
    url = guarded.post("/api/ticket", {"url": "/api/ticket?a=1"}).json()["url"]
    assert guarded.post(url, {"url": "/"}, Authorization=None).status == 401


def test_a_ticket_expires_and_fits_only_its_dashboard():
    clock = RealClock()
    secret, other = (guard.DashboardSecret(RealRandomness(), clock) for _ in range(2))
    url = secret.with_ticket("/api/x?a=1").encode()
    assert (secret.has_ticket(url), other.has_ticket(url)) == (True, False)
    later_ns = clock.monotonic_ns() + (guard.TICKET_MS + 1) * 10**6
    clock.monotonic_ns = lambda: later_ns
    assert not secret.has_ticket(url)


@pytest.mark.parametrize("path", ["/", "/static/app.js", "/api/session", "/missing"])
@pytest.mark.parametrize("headers", [{}, {"Authorization": None}, {"Host": "example.test"}])
def test_every_response_has_the_protective_headers(guarded, path, headers):
    found = guarded.get(path, **headers).headers
    assert found["content-security-policy"].startswith("default-src 'none';")
    assert "unsafe" not in found["content-security-policy"]
    assert (found["referrer-policy"], found["cache-control"]) == ("no-referrer", "no-store")


@pytest.mark.parametrize("name", ["../app.py", "%2e%2e/guard.py", "../api/session", "lib"])
def test_the_static_path_serves_only_static_files(guarded, name):
    assert guarded.get(f"/static/{name}", Authorization=None).status == 404


@pytest.mark.parametrize("body", [b"", b"{", b"\xff", b"[]", b'{"url": 1}', b"[" * 50_000])
def test_a_bad_body_gets_a_message(guarded, body):
    reply = guarded.post("/api/ticket", body)
    assert (reply.status, list(reply.json())) == (400, ["error"])


@pytest.mark.parametrize("feeds", ["", "other", "status:a", "quotas", "quotas:a%0Adata"])
def test_an_unknown_feed_is_refused(guarded, feeds):
    assert guarded.get(f"/api/events?feeds={feeds}").status == 400


def test_a_stopped_cluster_is_shown_with_the_remedy(guarded):
    with guarded.events("status") as events:
        status = next(event for event in events if "value" in event)["value"]
    assert (status["reachable"], status["healthy"]) == (False, False)
    with guarded.events("volumes") as events:
        assert "`tidefs up " in next(events)["error"]


def test_the_dashboard_listens_only_on_loopback_and_avoids_a_used_default_port(guarded):
    with server.listen(None, guarded.port) as listener:
        host, port = listener.getsockname()
    assert (host, port != guarded.port) == ("127.0.0.1", True)
    with pytest.raises(Failure, match="--port") as raised:
        server.listen(guarded.port, 0)
    assert raised.value.exit_code == Exit.BUSY


@pytest.mark.parametrize(
    "number", [signal.SIGINT, pytest.param(signal.SIGTERM, marks=pytest.mark.full)]
)
def test_a_signal_ends_the_command_despite_a_stream_and_a_stalled_reader(stopped, number):
    request = b"GET /static/vendor/uplot/uPlot.iife.min.js HTTP/1.1\r\nHost: localhost\r\n\r\n"
    with Dashboard(stopped) as running, socket.socket() as stalled:
        stalled.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1024)
        stalled.connect(("127.0.0.1", running.port))
        stalled.sendall(request * 200)  # the responses exceed the buffers of the kernel
        for _ in range(200):  # meanwhile, the server serves the other connection as often
            running.get("/api/session")
        with running.events("status") as events:
            next(events)
            assert running.stop(number) == 0


def test_the_command_names_the_missing_extra(stopped):
    program = "import sys, tidefs.deploy.cli as cli; sys.modules['starlette'] = None; cli.main()"
    command = [sys.executable, "-c", program, "dashboard", stopped]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == Exit.MISSING_PREREQUISITE
    assert done.stderr.endswith("needs starlette: pip install 'tidefs[dashboard]'\n")


def test_the_scripts_parse_no_markup_and_name_no_other_server():
    own = [path for path in STATIC.rglob("*.*") if "vendor" not in path.parts]
    banned = re.compile(
        r"innerHTML|outerHTML|insertAdjacentHTML|https?://(?!www\.w3\.org/2000/svg)"
    )
    assert [path.name for path in own if banned.search(path.read_text())] == []
