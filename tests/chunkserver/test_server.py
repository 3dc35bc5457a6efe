"""A chunkserver process: start-up, start-up errors, shutdown, and recovery after a kill."""

import json
import os
import signal
import subprocess
import sys
from functools import partial

import pytest
import trio
from tidefs.deploy.local_cluster import access
from tidefs.deploy.local_cluster.cluster_file import Member
from tidefs.deploy.terminal.exits import Exit
from tidefs.fs.errors import Code, TideError
from tidefs.fs.messages.chunk import ReadChunk, WriteChunk
from tidefs.fs.messages.hello import CHUNKSERVER, CLIENT
from tidefs.fs.ports import Ports
from tidefs.fs.ports.disk_real import RealDisk
from tidefs.fs.ports.network_real import RealNetwork
from tidefs.fs.ports.randomness import RealRandomness
from tidefs.fs.rpc.handshake import Identity
from tidefs.fs.rpc.peer import connect, no_requests
from tidefs.tests.patient_clock import PatientClock


class Process:
    """A configuration, and the process that runs on it."""

    def __init__(self, directory):
        self.directory = directory
        self.values = {
            "cluster": "test",
            "server": 9,
            "host": "here",
            "data": str(directory / "data"),
            "listen": [f"unix:{directory}/sock"],
            "metaservers": [f"unix:{directory}/nobody"],
            "ready_file": str(directory / "ready"),
        }
        self.process = None

    def listen_on_tcp(self, address="tcp:127.0.0.1:0"):
        """Add a TCP address, and the identity that it needs."""
        access.create_authority(self.directory, "test")
        access.identify(self.directory, "test", Member(CHUNKSERVER, "own", 9, 0))
        self.values["identity"] = str(self.directory / "own" / "identity")
        self.values["access"] = str(self.directory / "access")
        self.values["listen"].append(address)

    def spawn(self, *options):
        config = self.directory / "config.toml"
        config.write_text(
            "\n".join(f"{key} = {json.dumps(value)}" for key, value in self.values.items())
        )
        (self.directory / "ready").unlink(missing_ok=True)
        command = [sys.executable, "-P", "-m", "tidefs.deploy", "chunkserver", "--config", config]
        self.process = subprocess.Popen([*command, *options], stderr=subprocess.PIPE, text=True)
        return self.process

    async def start(self):
        process = self.spawn()
        while not (self.directory / "ready").exists():
            assert process.poll() is None, process.stderr.read()
            await trio.sleep(0.01)
        return json.loads((self.directory / "ready").read_text())

    def end(self, number):
        self.process.send_signal(number)
        _, told = self.process.communicate()
        return self.process.returncode, told

    def refuses(self) -> tuple[int, str]:
        _, told = self.spawn().communicate()
        return self.process.returncode, told


@pytest.fixture
def chunkserver(tmp_path):
    found = Process(tmp_path)
    yield found
    if found.process is not None and found.process.poll() is None:
        found.process.kill()
        found.process.communicate()


async def exchange(chunkserver, request, payload=()):
    ports = Ports(
        PatientClock(), RealRandomness(), RealDisk(str(chunkserver.directory)), RealNetwork()
    )
    async with trio.open_nursery() as nursery:
        hello = Identity("test", CLIENT, 0).hello()
        address = chunkserver.values["listen"][0]
        peer = await connect(ports, address, hello, no_requests, nursery)
        try:
            return await peer.exchange(request, payload=payload)
        finally:
            nursery.cancel_scope.cancel()


async def test_the_server_reports_its_addresses_and_exits_cleanly(chunkserver):
    await trio.to_thread.run_sync(chunkserver.listen_on_tcp)
    ready = await chunkserver.start()
    assert ready["pid"] == chunkserver.process.pid
    assert [address.partition(":")[0] for address in ready["addresses"]] == ["unix", "tcp"]
    code, told = chunkserver.end(signal.SIGTERM)
    assert code == Exit.OK
    assert "everything is on stable storage" in told


async def test_the_signals_at_the_end_of_a_login_stop_the_server_cleanly(chunkserver):
    await chunkserver.start()
    chunkserver.process.terminate()
    code, told = chunkserver.end(signal.SIGHUP)
    assert (code, "everything is on stable storage" in told) == (Exit.OK, True)


async def test_written_data_survives_a_kill(chunkserver, tools, nursery):
    house = tools.House(chunkserver.directory, nursery)
    await house.open(0)
    leader, chunkserver.values["metaservers"] = house.metaserver, house.metaservers
    await chunkserver.start()
    await leader.until(lambda: leader.complete)
    data = os.urandom(300_000)
    await exchange(chunkserver, WriteChunk(7, 1, 5, True, 0, []), [data])
    chunkserver.end(signal.SIGKILL)
    leader.complete.clear()
    await chunkserver.start()
    await leader.until(lambda: leader.complete)
    _, found = await exchange(chunkserver, ReadChunk(7, 1, 0, 400_000))
    assert bytes(found) == bytes(5) + data
    code, told = chunkserver.end(signal.SIGTERM)
    assert code == Exit.OK
    assert "chunks that were in use when the server ended: 1" in told
    house.listeners.pop().close()


async def test_a_second_server_on_the_same_directory_is_refused(chunkserver, tmp_path):
    await chunkserver.start()
    second = Process(tmp_path)
    code, told = await trio.to_thread.run_sync(second.refuses)
    assert code == Exit.BUSY
    assert "is in use by another chunkserver" in told


async def test_a_port_in_use_is_reported(chunkserver, tmp_path):
    await trio.to_thread.run_sync(chunkserver.listen_on_tcp)
    ready = await chunkserver.start()
    (tmp_path / "second").mkdir()
    second = Process(tmp_path / "second")
    await trio.to_thread.run_sync(second.listen_on_tcp, ready["addresses"][1])
    code, told = await trio.to_thread.run_sync(second.refuses)
    assert code == Exit.CONFIG
    assert ready["addresses"][1].rpartition(":")[2] in told
    assert len(told.strip().splitlines()) == 1


@pytest.mark.parametrize(
    ("key", "value", "words"),
    [
        ("clutser", "x", "there is no key 'clutser'"),
        ("listen", "unix:/x", "'listen'"),
        ("listen", [], "listen must name an address"),
        ("metaservers", [], "metaservers must name"),
        ("server", 0, "server must be between"),
        ("capacity", "much", "'much' is not a size"),
        ("log_level", "loud", "log_level must be one of"),
    ],
)
def test_an_invalid_configuration_is_refused(chunkserver, key, value, words):
    chunkserver.values[key] = value
    code, told = chunkserver.refuses()
    assert code == Exit.CONFIG
    assert "config.toml" in told
    assert words in told
    assert not (chunkserver.directory / "data").exists()


def test_a_directory_with_foreign_files_is_refused(chunkserver):
    data = chunkserver.directory / "data"
    data.mkdir()
    (data / "thesis.tex").touch()
    code, told = chunkserver.refuses()
    assert code == Exit.FOREIGN
    assert "holds thesis.tex" in told
    assert sorted(path.name for path in data.iterdir()) == ["lock", "thesis.tex"]


async def test_an_emptied_directory_is_formatted_only_on_request(chunkserver):
    await chunkserver.start()
    chunkserver.end(signal.SIGTERM)
    assert "omit --format" in chunkserver.spawn("--format").communicate()[1]
    data = chunkserver.directory / "data"
    data.rename(data.with_name("unmounted"))
    with pytest.raises(AssertionError, match=r"mount its disk.*--format"):
        await chunkserver.start()
    assert (chunkserver.end(signal.SIGTERM)[0], data.exists()) == (Exit.FOREIGN, False)
    chunkserver.spawn("--format").communicate()
    await chunkserver.start()


async def test_a_directory_of_another_server(chunkserver):
    await chunkserver.start()
    chunkserver.end(signal.SIGTERM)
    chunkserver.values["server"] = 10
    code, told = await trio.to_thread.run_sync(chunkserver.refuses)
    assert code == Exit.FOREIGN
    assert "belongs to server 0000000000000009 (decimal 9), not 000000000000000a" in told


async def test_a_directory_without_its_journal(chunkserver):
    await chunkserver.start()
    chunkserver.end(signal.SIGTERM)
    for path in (chunkserver.directory / "data/journal").iterdir():
        path.unlink()
    code, told = await trio.to_thread.run_sync(chunkserver.refuses)
    assert code == Exit.FOREIGN
    assert "the journal is missing" in told
    assert "--repair" in told
    assert chunkserver.spawn("--repair").communicate()[1] == ""
    await chunkserver.start()


async def test_a_repair_does_not_claim_the_disk_of_another_server(chunkserver):
    await chunkserver.start()
    chunkserver.end(signal.SIGTERM)
    identity = chunkserver.directory / "data/identity"
    identity.unlink()
    chunkserver.values["server"] = 10
    assert "no intact journal of this chunkserver" in chunkserver.spawn("--repair").communicate()[1]
    assert not identity.exists()


async def test_a_client_of_another_cluster(chunkserver):
    await chunkserver.start()
    ports = Ports(PatientClock(), RealRandomness(), RealDisk("/"), RealNetwork())
    async with trio.open_nursery() as nursery:
        hello = Identity("other", CLIENT, 0).hello()
        connecting = partial(connect, ports, chunkserver.values["listen"][0], hello)
        with pytest.raises(TideError) as caught:
            await connecting(no_requests, nursery)
        nursery.cancel_scope.cancel()
    assert caught.value.code is Code.WRONG_CLUSTER
