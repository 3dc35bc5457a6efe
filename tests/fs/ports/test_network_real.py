"""Real sockets: error messages, and the life cycle of a Unix socket file."""

import errno
import os
import socket
import subprocess
import sys

import pytest
import trio
from tidefs.fs.errors import Code, TideError
from tidefs.fs.ports import network_real
from tidefs.fs.ports.network import HungUpError
from tidefs.fs.ports.network_real import RealListener, RealNetwork, RealStream, parse_address

NETWORK = RealNetwork()


class Names(trio.abc.HostnameResolver):
    """Make every host name resolve to these addresses."""

    def __init__(self, *addresses) -> None:
        self.addresses = addresses

    async def getaddrinfo(self, host, port, family=0, type=0, proto=0, flags=0):
        if not self.addresses:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return [
            (family, socket.SOCK_STREAM, socket.IPPROTO_TCP, "", (address, port, *rest))
            for family, address, *rest in self.addresses
        ]

    async def getnameinfo(self, sockaddr, flags):
        raise NotImplementedError


IPV4 = (socket.AF_INET, "127.0.0.1")
SILENT = (socket.AF_INET, "127.0.0.2")
IPV6 = (socket.AF_INET6, "::1", 0, 0)
ELSEWHERE = (socket.AF_INET, "127.0.0.3")
"""An address of another machine, if ``elsewhere`` is used."""


@pytest.fixture
def elsewhere(monkeypatch):
    listen = network_real._listen

    def listening(family, where, **options):
        if where[0] == ELSEWHERE[1]:
            raise OSError(errno.EADDRNOTAVAIL, "told to fail")
        return listen(family, where, **options)

    monkeypatch.setattr(network_real, "_listen", listening)


def names(*addresses) -> None:
    """Resolve all host names to these addresses for the rest of this trio run."""
    trio.socket.set_custom_hostname_resolver(Names(*addresses))


@pytest.mark.parametrize(
    ("address", "words"),
    [
        ("", "is not an address; an address is unix:/path or tcp:host:port"),
        ("localhost:80", "is not an address"),
        ("tcp:80", "is not an address"),
        ("tcp::80", "is not an address"),
        ("tcp:host:", "'' is not a port"),
        ("tcp:host:http", "'http' is not a port"),
        ("tcp:host:65536", "'65536' is not a port"),
        ("tcp:host:-1", "'-1' is not a port"),
        ("unix:relative", "the path must be absolute"),
        ("unix:/" + "x" * 107, "at most 107 bytes, this one has 108"),
    ],
)
async def test_bad_addresses(address, words):
    for function in (NETWORK.listen, NETWORK.connect):
        with pytest.raises(TideError) as caught:
            await function(address)
        assert caught.value.code is Code.INVALID
        assert words in caught.value.detail


def test_ipv6():
    assert parse_address("tcp:[::1]:80")[2:] == ("::1", 80)


async def test_a_socket_path_of_the_maximum_length(tmp_path):
    path = str(tmp_path) + "/" + "x" * (107 - len(str(tmp_path)) - 1)
    listener = await NETWORK.listen("unix:" + path)
    assert len(os.listdir(tmp_path)) == 1
    listener.close()
    assert not os.listdir(tmp_path)


async def refused_listening(address, words):
    with pytest.raises(TideError) as caught:
        await NETWORK.listen(address)
    assert caught.value.code is Code.INVALID
    assert address in caught.value.detail
    assert words in caught.value.detail


@pytest.mark.usefixtures("elsewhere")
async def test_unusable_listen_addresses_are_reported(tmp_path):
    names()
    listener = await NETWORK.listen("tcp:127.0.0.1:0")
    assert listener.address != "tcp:127.0.0.1:0"
    await refused_listening(listener.address, "another process listens there")
    listener.close()
    listener.close()
    await refused_listening(f"tcp:{ELSEWHERE[1]}:5000", "no network interface of this machine has")
    await refused_listening("tcp:no.such.host.invalid:5000", "cannot find host")
    await refused_listening(f"unix:{tmp_path}/none/x", "the directory of the socket does not exist")
    (tmp_path / "file").touch()
    await refused_listening(f"unix:{tmp_path}/file", "a file that is not a socket")


async def test_a_socket_file_of_a_dead_server_is_replaced_that_of_a_live_one_is_not(tmp_path):
    address = f"unix:{tmp_path}/s"
    with socket.socket(socket.AF_UNIX) as dead:
        dead.bind(str(tmp_path / "s"))
        dead.listen()
    listener = await NETWORK.listen(address)
    await refused_listening(address, "a running process listens there")
    listener.close()
    assert not (tmp_path / "s").exists()


async def test_the_successor_of_a_server_keeps_its_socket_file(tmp_path, monkeypatch):
    """The successor may start to listen while the old server is closing."""
    path = tmp_path / "sock"
    listener = await NETWORK.listen(f"unix:{path}")
    successors = []

    def bind(closing):
        path.unlink(missing_ok=True)
        successors.append(socket.socket(socket.AF_UNIX))
        successors[-1].bind(str(path))

    monkeypatch.setattr(network_real.trio.lowlevel, "notify_closing", bind)
    listener.close()
    assert len(successors) == 1
    assert path.is_socket()
    successors[0].close()


async def test_connecting_without_a_listener_fails(tmp_path):
    names()
    for address in (
        f"unix:{tmp_path}/none",
        "tcp:127.0.0.1:1",
        "tcp:no.such.host.invalid:1",
        "tcp:\u00e4..b:1",
    ):
        with pytest.raises(TideError) as caught:
            await NETWORK.connect(address)
        assert caught.value.code is Code.DISCONNECTED
        assert address in caught.value.detail


def test_a_reset_and_a_broken_pipe_show_that_the_peer_has_hung_up():
    ours, theirs = socket.socketpair()
    with ours:
        stream = RealStream(ours, "x")
        stream.send_nowait([b"unread"])
        theirs.close()
        with pytest.raises(HungUpError, match="reset"):
            stream.receive_nowait(memoryview(bytearray(1)))
        with pytest.raises(HungUpError, match="pipe"):
            stream.send_nowait([b"x"])


async def test_closing_a_stream_wakes_its_waiters():
    ours, theirs = socket.socketpair()
    ours.setblocking(False)
    stream = RealStream(ours, "x")

    async def waits(wait):
        with pytest.raises(TideError) as caught:
            await wait()
        assert caught.value.code is Code.DISCONNECTED

    while stream.send_nowait([bytes(1 << 20)]):
        pass
    async with trio.open_nursery() as nursery:
        nursery.start_soon(waits, stream.wait_readable)
        nursery.start_soon(waits, stream.wait_writable)
        await trio.testing.wait_all_tasks_blocked()
        stream.close()
    await waits(stream.wait_readable)
    for use in (
        lambda: stream.receive_nowait(memoryview(bytearray(1))),
        lambda: stream.send_nowait([b"x"]),
    ):
        with pytest.raises(TideError, match="closed by this side"):
            use()
    stream.close()
    theirs.close()


async def test_a_closed_listener_stops_accepting_and_keeps_its_connections(tmp_path):
    listener = await NETWORK.listen(f"unix:{tmp_path}/s")
    accepted, leave = trio.Event(), trio.Event()
    returned = False

    async def handle(stream):
        accepted.set()
        await leave.wait()
        assert stream.send_nowait([b"x"]) == 1

    async def accepts():
        nonlocal returned
        await listener.accept_forever(handle)
        returned = True

    async with trio.open_nursery() as nursery:
        nursery.start_soon(accepts)
        stream = await NETWORK.connect(listener.address)
        await accepted.wait()
        listener.close()
        await trio.testing.wait_all_tasks_blocked()
        assert not returned
        leave.set()
    assert returned
    assert stream.receive_nowait(memoryview(bytearray(9))) == 1
    stream.close()


# --- accept(2) that fails ------------------------------------------------------------------------


class Refusing(socket.socket):
    """A socket whose first accept calls fail with these errors."""

    def fail(self, *errors) -> None:
        self.errors = list(errors)

    def accept(self):
        if self.errors:
            raise OSError(self.errors.pop(0), "told to fail")
        return super().accept()


async def test_transient_accept_errors_do_not_stop_the_server(monkeypatch):
    monkeypatch.setattr(network_real, "ACCEPT_PAUSE_S", 0)
    listening = Refusing()
    listening.setblocking(False)
    listening.bind(("127.0.0.1", 0))
    listening.listen()
    listening.fail(errno.ENETDOWN, errno.EPROTO, errno.EHOSTUNREACH, errno.EPERM, errno.EMFILE)
    address = f"tcp:127.0.0.1:{listening.getsockname()[1]}"
    accepted = trio.Event()

    async def handle(stream):
        accepted.set()

    async with trio.open_nursery() as nursery:
        listener = RealListener([listening], address, "")
        nursery.start_soon(listener.accept_forever, handle)
        stream = await NETWORK.connect(address)
        with trio.fail_after(10):
            await accepted.wait()
        stream.close()
        listener.close()


# --- hosts with several addresses ----------------------------------------------------------------


async def test_an_address_that_does_not_answer_is_not_waited_for():
    """The accept queue is full, so Linux drops connection requests, as a bad route does."""
    listener = await NETWORK.listen("tcp:127.0.0.1:0")
    port = int(listener.address.rpartition(":")[2])
    with socket.socket() as silent, socket.socket() as waiting:
        silent.bind((SILENT[1], port))
        silent.listen(0)
        waiting.connect((SILENT[1], port))
        names(SILENT, IPV4)
        with trio.fail_after(2):
            stream = await NETWORK.connect(f"tcp:two.addresses:{port}")
        stream.close()
    listener.close()


@pytest.mark.usefixtures("elsewhere")
async def test_a_name_is_listened_on_at_all_its_addresses():
    names(IPV6, IPV4, SILENT, IPV4, ELSEWHERE)
    listener = await NETWORK.listen("tcp:many.addresses:0")
    name, _, port = listener.address.rpartition(":")
    assert name == "tcp:many.addresses"
    sender, accepted = trio.open_memory_channel(3)

    async def handle(stream):
        sender.send_nowait(stream.remote.rpartition(":")[0])

    async with trio.open_nursery() as nursery:
        nursery.start_soon(listener.accept_forever, handle)
        for address in (IPV6, IPV4, SILENT):
            names(address)
            (await NETWORK.connect(f"tcp:one.address:{port}")).close()
        remotes = [await accepted.receive() for _ in range(3)]
        listener.close()
    assert "tcp:[::1]" in remotes


@pytest.mark.usefixtures("elsewhere")
async def test_listening_fails_if_no_address_of_a_name_is_usable():
    names(ELSEWHERE)
    await refused_listening("tcp:elsewhere:5000", "no network interface of this machine has")
    taken = await NETWORK.listen("tcp:127.0.0.1:0")
    names(SILENT, IPV4)
    port = taken.address.rpartition(":")[2]
    await refused_listening(f"tcp:half.taken:{port}", "another process listens there")
    taken.close()


# --- a network that drops all packets ----------------------------------------------------------

CUT = """if True:
    import subprocess
    import trio
    from tidefs.fs.errors import TideError
    from tidefs.fs.ports import network_real

    def loopback(state):
        subprocess.run(["ip", "link", "set", "lo", state], check=True)

    async def main():
        network = network_real.RealNetwork()
        listener = await network.listen("tcp:127.0.0.1:0")
        stream = await network.connect(listener.address)
        loopback("down")
        assert stream.send_nowait([b"x"]) == 1
        with trio.fail_after(20):
            await stream.wait_readable()
        try:
            stream.receive_nowait(memoryview(bytearray(1)))
        except TideError as error:
            print(error.detail)

    loopback("up")
    network_real.UNACKNOWLEDGED_MAX_MS = 500
    trio.run(main)
"""


@pytest.mark.requires("networks", programs=["ip"])
def test_a_connection_with_data_in_flight_fails_soon_after_the_network():
    """Runs in a separate network namespace, whose loopback interface goes down."""
    done = subprocess.run(
        ["unshare", "--net", sys.executable, "-c", CUT],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert (done.stdout, done.stderr) == ("Connection timed out\n", "")
