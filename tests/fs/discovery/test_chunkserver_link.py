"""Chunkservers with several addresses, some of which are unreachable or wrong."""

import socket

import pytest
import trio
from tidefs.fs.discovery.chunkserver_link import reach_chunkserver
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import CONNECT_TIMEOUT_MS
from tidefs.fs.messages.hello import CHUNKSERVER, CLIENT
from tidefs.fs.messages.locations import ServerAddress
from tidefs.fs.ports import Ports
from tidefs.fs.ports.disk_real import RealDisk
from tidefs.fs.ports.network_real import RealNetwork
from tidefs.fs.ports.randomness import RealRandomness
from tidefs.fs.rpc.handshake import Identity
from tidefs.fs.rpc.peer import no_requests, serve
from tidefs.tests.patient_clock import PatientClock


@pytest.fixture
async def ports(tmp_path):
    return Ports(PatientClock(), RealRandomness(), RealDisk(str(tmp_path)), RealNetwork())


@pytest.fixture
def silent():
    """An address that does not respond, because its accept queue is full."""
    with socket.socket() as listening, socket.socket() as waiting:
        listening.bind(("127.0.0.1", 0))
        listening.listen(0)
        waiting.connect(listening.getsockname())
        yield f"tcp:127.0.0.1:{listening.getsockname()[1]}"


async def test_the_address_that_responds_is_used(ports, silent, nursery):
    addresses, listeners = ["unix:/of/another/machine"], []
    for number in (8, 7):
        listener = await ports.network.listen("tcp:127.0.0.1:0")
        identity = Identity("cluster", CHUNKSERVER, number)
        nursery.start_soon(serve, ports, listener, identity, no_requests, nursery)
        addresses.append(listener.address)
        listeners.append(listener)
    hello = Identity("cluster", CLIENT, 0).hello()
    began = trio.current_time()
    place = ServerAddress(7, "there", [silent, *addresses])
    peer = await reach_chunkserver(ports, place, hello, "here", nursery)
    assert peer.remote.server == 7
    assert trio.current_time() - began < CONNECT_TIMEOUT_MS / 1000
    with pytest.raises(TideError) as caught:
        await reach_chunkserver(ports, ServerAddress(7, "", addresses[:2]), hello, "here", nursery)
    assert caught.value.code is Code.DISCONNECTED
    assert f"{addresses[1]}: that is chunkserver" in caught.value.detail
    with pytest.raises(TideError, match="no address that can be reached from this machine"):
        await reach_chunkserver(ports, ServerAddress(7, "", addresses[:1]), hello, "here", nursery)
    for listener in listeners:
        listener.close()
