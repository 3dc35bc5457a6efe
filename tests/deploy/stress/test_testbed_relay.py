"""The relay process, between plain sockets. The test is the caller ``me``."""

import os
import select
import socket
import subprocess
import sys
import tempfile
import threading
from contextlib import ExitStack
from pathlib import Path

import msgspec
import pytest
from msgspec.structs import replace
from tidefs.deploy.fstest.testbed import relay_process
from tidefs.deploy.fstest.testbed.machines import first_address
from tidefs.deploy.fstest.testbed.relay_process import QUEUE_MAX_BYTES, RelayRoutes


class Relay:
    def __init__(self, stack):
        self._stack = stack
        self._top = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        line = [sys.executable, "-m", relay_process.__name__]
        self._process = stack.enter_context(
            subprocess.Popen(line, bufsize=0, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        )
        self._listeners = {name: self._socket() for name in "ab"}
        routes = {name: (f"{self._top}/{name}", f"{self._top}/{name}.real") for name in "abc"}
        for name, listener in self._listeners.items():
            listener.bind(routes[name][1])
            listener.listen()
        self.routes = RelayRoutes(routes, {os.getcwd(): "me"})
        self.order(self.routes)

    def _socket(self):
        return self._stack.enter_context(socket.socket(socket.AF_UNIX))

    def order(self, order):
        self._process.stdin.write(msgspec.json.encode(order) + b"\n")
        assert self._process.stdout.read(1)

    def dial(self, name):
        caller = self._socket()
        caller.connect(f"{self._top}/{name}")
        return caller

    def connect(self, name):
        return self.dial(name), self._stack.enter_context(self._listeners[name].accept()[0])

    def is_silent(self, *connections):
        """Whether nothing has arrived, although later messages on link b have."""
        near, far = self.connect("b")
        for _ in range(3):
            near.send(b"x")
            assert far.recv(1) == b"x"
        return not select.select(connections, [], [], 0)[0]


@pytest.fixture(scope="module")
def relay():
    with ExitStack() as stack:
        yield Relay(stack)


def test_a_tcp_link_can_be_added_cut_and_removed():
    with ExitStack() as stack:
        relay = Relay(stack)
        server = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        front = first_address(), server.getsockname()[1]
        relay.order(replace(relay.routes, ports={"a": (front, server.getsockname())}))
        relay.order([("a", "me", None)])
        near = stack.enter_context(socket.create_connection(front))
        far = stack.enter_context(server.accept()[0])
        near.send(b"hello")
        assert relay.is_silent(far)
        relay.order([])
        assert far.recv(9) == b"hello"
        relay.order(relay.routes)
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection(front)


def test_a_cut_link_holds_bytes_and_the_end_of_a_connection(relay):
    old, old_far = relay.connect("a")
    relay.order([("a", "me", None), ("b", "another", None)])
    new, new_far = relay.connect("a")
    old_far.send(b"reply")
    new.send(b"hello")
    new.close()
    assert relay.is_silent(old, new_far)
    relay.order([])
    assert old.recv(9) == b"reply"
    assert [new_far.recv(9), new_far.recv(9)] == [b"hello", b""]


def test_a_delay_postpones_bytes(relay):
    near, far = relay.connect("a")
    relay.order([("me", "a", 3600.0)])
    near.send(b"late")
    assert relay.is_silent(far)
    relay.order([])


@pytest.mark.parametrize("delay_s", [0.0, 0.01])
def test_more_than_the_buffers_hold_arrives_in_order(relay, delay_s):
    relay.order([("me", "a", delay_s)])
    near, far = relay.connect("a")
    data = os.urandom(3 * QUEUE_MAX_BYTES)
    sender = threading.Thread(target=lambda: (near.sendall(data), near.close()))
    sender.start()
    with far.makefile("rb") as stream:
        assert stream.read() == data
    sender.join()


def test_a_server_that_is_down_ends_the_connection(relay):
    assert relay.dial("c").recv(1) == b""
