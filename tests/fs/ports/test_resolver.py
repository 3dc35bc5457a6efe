"""Slow, dead and changing name servers, on a simulated clock."""

import math
import socket
from unittest.mock import Mock

import pytest
import trio
from tidefs.deploy.admin.leader.group_view import GroupObserver, leader_status
from tidefs.deploy.admin.leader.rpc_client import ConnectionSettings, RpcClient
from tidefs.deploy.admin.reports.cluster_report import report_without_leader
from tidefs.fs.limits import RESOLVE_AGAIN_TIMEOUT_MS, RESOLVE_TIMEOUT_MS
from tidefs.fs.ports.network_real import wait_resolved
from tidefs.fs.ports.resolver import connect_timeout, resolve
from tidefs.fs.tls.network import Credentials, TlsNetwork
from tidefs.fs.tls.stream import TlsStream


class NameServer:
    """Answers with an IP address or an error number, for the rest of this trio run."""

    def __init__(self, delay_s):
        self.delay_s, self.answer, self.queries = delay_s, "127.0.0.1", 0
        trio.socket.set_custom_hostname_resolver(self)

    async def getaddrinfo(self, host, port, *_):
        self.queries += 1
        await trio.sleep(self.delay_s)
        if isinstance(self.answer, int):
            raise socket.gaierror(self.answer, "told to fail")
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (self.answer, port))]


async def address():
    [(_, (found, _))] = await resolve("alpha.test", 7)
    return found


async def test_a_lookup_uses_up_no_connect_timeout(autojump_clock):
    NameServer(5)
    with connect_timeout(1000), connect_timeout(3000):
        await address()
        await trio.sleep_forever()
    assert trio.current_time() == pytest.approx(6)


async def test_a_tls_handshake_gets_additional_time(autojump_clock, monkeypatch):
    async def connect(address):
        return Mock()

    async def handshake(_):
        await trio.sleep(1.5)

    monkeypatch.setattr(TlsStream, "handshake", handshake)
    with connect_timeout(1000):
        await TlsNetwork(Mock(connect=connect), Credentials("", "", "")).connect("tcp:alpha.test:7")
        await trio.sleep_forever()
    assert trio.current_time() == pytest.approx(2.5)


async def test_a_lookup_outlives_its_caller(autojump_clock):
    server = NameServer(5)
    with trio.move_on_after(1):
        await address()
    await wait_resolved(["tcp:alpha.test:7"])
    assert (trio.current_time(), server.queries) == (5, 1)


async def test_the_last_answer_serves_until_it_is_replaced(autojump_clock):
    server = NameServer(0)
    await address()
    server.answer = socket.EAI_AGAIN
    assert await address() == "127.0.0.1"
    server.delay_s, server.answer = 5, "127.0.0.2"
    assert await address() == await address() == "127.0.0.1"
    assert trio.current_time() == RESOLVE_AGAIN_TIMEOUT_MS / 1000
    await trio.sleep(5)
    server.delay_s, server.answer = 0, socket.EAI_AGAIN
    assert await address() == "127.0.0.2"
    for server.answer in socket.EAI_NONAME, socket.EAI_NODATA:
        assert await address() == "127.0.0.2"


async def test_status_names_a_dead_name_server(autojump_clock, nursery):
    NameServer(math.inf)
    observer = GroupObserver(RpcClient(nursery, ConnectionSettings()), [], ["tcp:alpha.test:7"])
    for _ in range(2):
        [alert] = report_without_leader("", *await leader_status(observer)).alerts
        assert "no name server answers" in alert.cause
        assert "resolv.conf" in alert.remedy
        assert trio.current_time() == RESOLVE_TIMEOUT_MS / 1000
