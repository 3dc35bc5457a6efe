"""TLS over a network with short reads and writes, and with unexpected peers."""

import contextlib
import random

import pytest
import trio
from tidefs.fs.errors import Code, TideError
from tidefs.fs.messages.hello import CHUNKSERVER, CLIENT
from tidefs.fs.ports.network import UNAUTHENTICATED, Principal
from tidefs.fs.ports.network_real import RealNetwork
from tidefs.fs.tls.certificates import issue, new_authority, new_key, public_key_of
from tidefs.fs.tls.network import Credentials, TlsNetwork

SERVER = Principal("test", CHUNKSERVER, 7)
LAPTOP = Principal("test", CLIENT, 9)


class Narrow:
    """A stream with short reads and writes, which sometimes accepts no data."""

    def __init__(self, inner, chance):
        self._inner = inner
        self._chance = chance

    def __getattr__(self, name):
        return getattr(self._inner, name)

    def receive_nowait(self, buffer):
        return self._inner.receive_nowait(buffer[: self._chance.randint(1, 5_000)])

    def send_nowait(self, buffers):
        if self._chance.random() < 0.3:
            return 0
        joined = b"".join(buffers)
        return self._inner.send_nowait([joined[: self._chance.randint(1, 20_000)]])


class NarrowNetwork(RealNetwork):
    """Wraps connections in ``Narrow`` unless ``chance`` is None."""

    def __init__(self, chance=None):
        self._chance = chance

    async def connect(self, address):
        stream = await super().connect(address)
        return stream if self._chance is None else Narrow(stream, self._chance)


def credentials(directory, authority, principal):
    key = new_key()
    (directory / f"{principal.role}.key").write_bytes(key)
    certificate = directory / f"{principal.role}.pem"
    certificate.write_bytes(issue(authority, principal, public_key_of(key)))
    trusted = authority.certificate.decode()
    return Credentials(str(certificate), str(directory / f"{principal.role}.key"), trusted)


@pytest.fixture
def authority():
    return new_authority("test")


async def serve(network, handle, *, task_status):
    listener = await network.listen("tcp:127.0.0.1:0")
    task_status.started(listener.address)
    try:
        await listener.accept_forever(handle)
    finally:
        listener.close()


async def receive(stream, count):
    found, buffer = bytearray(), memoryview(bytearray(70_000))
    while len(found) < count:
        got = stream.receive_nowait(buffer)
        if got is None:
            await stream.wait_readable()
        elif not got:
            break
        else:
            found += buffer[:got]
    return bytes(found)


async def send(stream, data, chance):
    """Send as a connection does: retry the unsent data, in the same order."""
    left = memoryview(data)
    while left:
        cut = chance.randint(1, len(left))
        taken = stream.send_nowait([left[:cut], left[cut:]])
        left = left[taken:]
        if left:
            await stream.wait_writable()


@pytest.mark.parametrize("seed", range(5))
async def test_all_bytes_arrive_in_order(tmp_path, authority, seed):
    chance, speakers = random.Random(seed), []

    async def echo(stream):
        speakers.append(stream.principal)
        await send(stream, await receive(stream, len(data)), chance)

    data = chance.randbytes(chance.choice([1, 16_384, 700_000]))
    server = TlsNetwork(RealNetwork(), credentials(tmp_path, authority, SERVER))
    client = TlsNetwork(NarrowNetwork(chance), credentials(tmp_path, authority, LAPTOP))
    async with trio.open_nursery() as nursery:
        address = await nursery.start(serve, server, echo)
        stream = await client.connect(address)
        nursery.start_soon(send, stream, data, chance)
        assert await receive(stream, len(data)) == data
        assert (stream.principal, speakers) == (SERVER, [LAPTOP])
        stream.close()
        nursery.cancel_scope.cancel()


async def test_a_peer_without_a_certificate_is_unauthenticated(tmp_path, authority):
    met = []

    async def meet(stream):
        met.append(stream.principal)

    server = TlsNetwork(RealNetwork(), credentials(tmp_path, authority, SERVER))
    nobody = Credentials("", "", authority.certificate.decode())
    async with trio.open_nursery() as nursery:
        address = await nursery.start(serve, server, meet)
        stream = await TlsNetwork(RealNetwork(), nobody).connect(address)
        assert await receive(stream, 1) == b""
        assert met == [UNAUTHENTICATED]
        stream.close()
        nursery.cancel_scope.cancel()


async def test_writing_to_a_closed_peer_raises_disconnected(tmp_path, authority):
    async def leave(stream):
        stream.close()

    server = TlsNetwork(RealNetwork(), credentials(tmp_path, authority, SERVER))
    client = TlsNetwork(RealNetwork(), credentials(tmp_path, authority, LAPTOP))
    async with trio.open_nursery() as nursery:
        address = await nursery.start(serve, server, leave)
        stream = await client.connect(address)
        assert await receive(stream, 1) == b""
        with pytest.raises(TideError) as caught:
            stream.send_nowait([b"anybody there?"])
        assert caught.value.code is Code.DISCONNECTED
        stream.close()
        nursery.cancel_scope.cancel()


async def refused(client, address):
    """The reason why a connection fails, or closes immediately."""
    try:
        stream = await client.connect(address)
        with contextlib.closing(stream):
            await receive(stream, 1)
    except TideError as error:
        return error.detail
    return "nothing"


async def test_unexpected_peers_are_refused_with_a_reason(tmp_path, authority):
    async def never(stream):
        raise AssertionError("nobody gets here")

    other, directory = new_authority("other"), tmp_path / "other"
    directory.mkdir()
    server = TlsNetwork(RealNetwork(), credentials(tmp_path, authority, SERVER), b"TIDE no")
    laptop = TlsNetwork(RealNetwork(), credentials(tmp_path, authority, LAPTOP))
    stranger = TlsNetwork(RealNetwork(), credentials(directory, other, LAPTOP))
    mixed = credentials(directory, other, LAPTOP)._replace(authority=authority.certificate.decode())
    async with trio.open_nursery() as nursery:
        address = await nursery.start(serve, server, never)
        assert "it does not belong to this cluster" in await refused(stranger, address)
        said = await refused(TlsNetwork(RealNetwork(), mixed), address)
        assert "the identity of this machine does not belong to that cluster" in said

        plain = await RealNetwork().connect(address)
        plain.send_nowait([b"TIDE and so on"])
        assert await receive(plain, 7) == b"TIDE no"
        plain.close()
        nursery.cancel_scope.cancel()

    async def greet(stream):
        stream.send_nowait([b"TIDE hello"])
        await receive(stream, 1_000)

    async with trio.open_nursery() as nursery:
        address = await nursery.start(serve, RealNetwork(), greet)
        assert "does not use TLS" in await refused(laptop, address)
        nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        false = TlsNetwork(RealNetwork(), credentials(tmp_path, authority, LAPTOP))
        address = await nursery.start(serve, false, never)
        assert "is a client, not a server" in await refused(laptop, address)
        nursery.cancel_scope.cancel()
