"""`tidefs access replace-authority` on real servers and mounts, over TLS on the loopback."""

import os
import re
import signal
import subprocess
from pathlib import Path

import pytest
import trio
from click.testing import CliRunner
from tidefs.deploy.cli.dispatch import tidefs
from tidefs.deploy.local_cluster.access import write_secrets
from tidefs.deploy.local_cluster.cluster import open_cluster
from tidefs.deploy.local_cluster.tcp_ports import free_ports
from tidefs.deploy.terminal.exits import Exit
from tidefs.fs.access.identity_files import IdentityFiles
from tidefs.fs.access.one_request import request_once
from tidefs.fs.errors import Code, TideError
from tidefs.fs.messages.access import OWNER
from tidefs.fs.messages.hello import CHUNKSERVER, CLIENT, METASERVER
from tidefs.fs.ports import Ports
from tidefs.fs.ports.clock import RealClock
from tidefs.fs.ports.disk_real import RealDisk
from tidefs.fs.ports.network import Principal
from tidefs.fs.ports.network_real import RealNetwork
from tidefs.fs.ports.randomness import RealRandomness
from tidefs.fs.rpc.handshake import Identity
from tidefs.fs.rpc.peer import connect, no_requests
from tidefs.fs.tls.certificates import Authority, issue, new_key, public_key_of
from tidefs.fs.tls.network import Credentials, TlsNetwork
from tidefs.tests.deploy.synced_files import SyncedFiles
from tidefs.tests.live_cluster import TIDEFS, LiveCluster, call
from tidefs.tests.mount.laptop import Laptop
from tidefs.tests.released.source import unpack
from tidefs.tests.waiting import wait_until

pytestmark = [pytest.mark.mount, pytest.mark.timeout(400)]

ANONYMOUS = Credentials("", "", "")


def authority_in(directory):
    return Authority(*((directory / f"authority.{end}").read_bytes() for end in ("pem", "key")))


def let_in(cluster, name, *options, limits=("--trusted",), release=None):
    """Enrol and mount a machine; return the machine and the SOURCE for its later mounts."""
    laptop = Laptop(cluster.directory.parent, name)
    said = cluster.call("access", "add", cluster.directory, name, *limits).stdout
    source = re.search(r"tidefs mount (\S+)", said)[1]
    laptop.mount(release, source, *options)
    return laptop, source.partition("@")[2]


def identity_of(laptop):
    (directory,) = (laptop.directory / "tidefs" / "identities").iterdir()
    return IdentityFiles(directory, directory)


def status_of(cluster):
    return cluster.call("status", cluster.directory, check=False).stdout


def replace(source, *options):
    done = call("access", "replace-authority", source, "--yes", *options)
    return done.stdout + done.stderr


def ports_with(network=None):
    return Ports(RealClock(), RealRandomness(), RealDisk("/"), network or RealNetwork())


class Retired:
    """A machine with the old authority key, which forges each identity of the test's own
    cluster."""

    def __init__(self, cluster, clients):
        local = open_cluster(cluster.directory)
        self.cluster = local.file.cluster
        self.servers = {
            (member.role, member.server): f"tcp:127.0.0.1:{member.port}"
            for member in local.file.members
        }
        self.metaservers = [at for (role, _), at in self.servers.items() if role == METASERVER]
        authority = authority_in(cluster.directory / "access")
        self.forged = {}
        for role, number in [*self.servers, *((CLIENT, one) for one in (OWNER, *clients))]:
            key, directory = new_key(), cluster.directory.parent / f"forged-{role}-{number}"
            certificate = issue(
                authority, Principal(self.cluster, role, number), public_key_of(key)
            )
            files = [("key.pem", key), ("certificate.pem", certificate)]
            write_secrets(directory, [*files, ("authority.pem", authority.certificate)])
            self.forged[role, number] = IdentityFiles(directory, directory)

    def network(self, name):
        """Return a network that accepts any server, so only the server can refuse a connection."""
        files = self.forged[name]
        return TlsNetwork(RealNetwork(), files.credentials(files.read())._replace(authority=""))

    async def connect(self, nursery, name, address):
        hello = Identity(self.cluster, name[0], 0 if name[0] == CLIENT else name[1]).hello()
        return await connect(ports_with(self.network(name)), address, hello, no_requests, nursery)

    async def accepted(self):
        """Return the pairs of server role and forged role whose connections are accepted.

        Clients need capabilities at a chunkserver, which therefore refuses them only at the end of
        the replacement.
        """
        found = set()
        async with trio.open_nursery() as nursery:
            for name in self.forged:
                for (role, _), address in self.servers.items():
                    try:
                        await self.connect(nursery, name, address)
                    except TideError:
                        continue
                    found.add((role, name[0]))
            nursery.cancel_scope.cancel()
        return found

    async def renewals(self):
        """Request a certificate for each identity from each metaserver; return the outcomes."""
        found = set()
        for files in self.forged.values():
            for address in self.metaservers:
                anonymous = TlsNetwork(RealNetwork(), ANONYMOUS)
                try:
                    found.add(await request_once(ports_with(), anonymous, address, files.request()))
                except TideError as error:
                    found.add(error.code)
        return found


def test_everything_is_renewed_while_files_are_written(embedded):
    embedded.up("--metaservers", 3, "--chunkservers", 2, "--replicas", 2, "--address", "127.0.0.1")
    local = embedded.mount()
    laptop, _ = let_in(embedded, "laptop")
    unused = re.search(
        r"mount (\S+)",
        embedded.call("access", "add", embedded.directory, "guest", "--trusted").stdout,
    )
    retired = Retired(embedded, [identity_of(laptop).read().own().principal.number])
    stage = embedded.directory.parent
    keys = {path: path.read_bytes() for path in stage.rglob("key.pem")}
    old, pids = authority_in(embedded.directory / "access"), embedded.pids()
    assert len(trio.run(retired.accepted)) == 6, "the old key opens everything"

    refused = embedded.call("access", "replace-authority", embedded.directory, check=False)
    assert refused.returncode == Exit.USAGE
    assert "unused tokens are revoked: guest" in refused.stdout

    files = SyncedFiles()
    files.start(laptop.point)

    async def replace_beside_open_connections():
        async with trio.open_nursery() as nursery:
            addresses = retired.servers.values()
            peers = [await retired.connect(nursery, (CLIENT, OWNER), at) for at in addresses]
            said = await trio.to_thread.run_sync(replace, embedded.directory)
            for peer in peers:
                await peer.wait_closed()
            nursery.cancel_scope.cancel()
        return said

    try:
        files.advance()
        said = trio.run(replace_beside_open_connections)
        files.advance()
    finally:
        files.stop()
    assert "missed" not in said
    assert (files.errors, files.wrong, files.lost(local)) == ([], [], [])
    assert embedded.pids() == pids
    assert {path: path.read_bytes() for path in keys} == keys
    new = authority_in(embedded.directory / "access")
    assert old.key != new.key
    assert identity_of(laptop).read().authorities == [new.certificate]
    assert trio.run(retired.accepted) == set()
    assert trio.run(retired.renewals) == {Code.ACCESS_DENIED}

    async def hold(stream):
        await trio.sleep_forever()

    async def pose_as_a_server():
        name = next(name for name in retired.forged if name[0] == METASERVER)
        listener = await retired.network(name).listen("tcp:127.0.0.1:0")
        own = identity_of(laptop)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(listener.accept_forever, hold)
            with pytest.raises(TideError, match="does not belong to this cluster"):
                await TlsNetwork(RealNetwork(), own.credentials(own.read())).connect(
                    listener.address
                )
            nursery.cancel_scope.cancel()
        listener.close()

    trio.run(pose_as_a_server)
    with pytest.raises(AssertionError, match="token"):
        Laptop(stage, "guest").mount(None, unused[1])
    newcomer, _ = let_in(embedded, "newcomer")
    assert not files.lost(newcomer.point)
    embedded.healthy()


def test_an_offline_laptop_is_reported_and_catches_up_with_its_work(embedded):
    embedded.up("--metaservers", 3, "--chunkservers", 1, "--address", "127.0.0.1")
    laptop, source = let_in(embedded, "laptop", "--mode", "coda")
    call("disconnect", laptop.point)
    (laptop.point / "offline").write_text("kept")
    call("umount", laptop.point, check=False)  # umount reports the unsent change
    assert not os.path.ismount(laptop.point)
    retired = Retired(embedded, [identity_of(laptop).read().own().principal.number])

    command = [*TIDEFS, "access", "replace-authority", embedded.directory, "--yes"]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as waiting:
        next(line for line in waiting.stderr if re.search("laptop .* does not respond", line))
        waiting.send_signal(signal.SIGINT)
        assert "Traceback" not in waiting.stderr.read()
    assert waiting.returncode == Exit.INTERRUPTED
    wait_until(lambda: re.search("authority waits for laptop:", status_of(embedded)))
    assert trio.run(retired.accepted) == {(CHUNKSERVER, CLIENT)}
    assert trio.run(retired.renewals) == {Code.ACCESS_DENIED}
    refused = embedded.call("access", "add", embedded.directory, "other", "--trusted", check=False)
    assert "is being replaced" in refused.stderr

    # The leader and the chunkserver stay down, and miss two replacements.
    for pid in (embedded.leader(), *embedded.pids(CHUNKSERVER).values()):
        os.kill(pid, signal.SIGKILL)
    assert re.search("laptop .* missed the replacement", replace(embedded.directory, "--force"))
    replace(embedded.directory, "--force")
    embedded.up()
    wait_until(lambda: re.search(r"\blaptop may still trust", status_of(embedded)))
    assert trio.run(retired.accepted) == set()

    laptop.mount(None, source, "--mode", "coda")
    call("reconnect", laptop.point)
    local = embedded.mount()
    wait_until(lambda: (local / "offline").exists() and (local / "offline").read_text() == "kept")
    wait_until(lambda: "may still trust" not in status_of(embedded))


def test_an_identity_that_missed_the_last_steps_catches_up(embedded, monkeypatch):
    embedded.up("--chunkservers", 1, "--address", "127.0.0.1")
    laptop, source = let_in(embedded, "laptop")
    files = identity_of(laptop)
    before = files.read()
    replace(embedded.directory)
    call("umount", laptop.point)
    after = files.read()
    (files.directory / "certificate.pem").write_bytes(before.certificate)
    (files.access / "authority.pem").write_bytes(b"".join(before.authorities + after.authorities))
    monkeypatch.setenv("XDG_CONFIG_HOME", str(laptop.directory))
    call("volume", "list", source)
    assert files.read().stage() == after.stage()
    refused = call("access", "replace-authority", source, "--yes", check=False)
    assert "on a machine that has a metaserver" in refused.stderr


def test_a_list_that_changes_during_the_question_is_shown_again(embedded, monkeypatch):
    embedded.up("--address", "127.0.0.1")
    answers = iter(
        [lambda: call("access", "add", embedded.directory, "late", "--trusted"), lambda: None]
    )
    monkeypatch.setattr(
        "tidefs.deploy.cli.commands.access.confirm", lambda *_, **__: next(answers)()
    )
    done = CliRunner().invoke(tidefs, ["access", "replace-authority", str(embedded.directory)])
    assert done.exit_code == 0, done.output
    first, second = done.output.split("have changed meanwhile")
    assert [bool(re.search("revoked: .*late", said)) for said in (first, second)] == [False, True]


def test_removing_a_machine_with_a_metaserver_recommends_a_replacement(embedded):
    embedded.up("--chunkservers", 1, "--address", "127.0.0.1")
    embedded.call("invite", embedded.directory, "beta", "--metaserver")
    assert (
        "replace-authority"
        not in embedded.call("access", "remove", embedded.directory, "beta").stdout
    )
    token = re.search(
        r"join (\S+)", embedded.call("invite", embedded.directory, "beta", "--metaserver").stdout
    )[1]
    call("join", token, beta := embedded.directory.parent / "beta", "--address", "127.0.0.1")
    assert (
        "tidefs retire" in call("access", "remove", embedded.directory, "beta", check=False).stderr
    )
    call("cluster", "remove", beta, "meta-1", "--yes")
    assert (
        "replace-authority" in embedded.call("access", "remove", embedded.directory, "beta").stdout
    )
    assert "authority is known to beta" in status_of(embedded)


def test_a_machine_enrolled_by_release_0_2_is_reported_refused_and_readmitted(stage):
    release = unpack("0.2")
    cluster = LiveCluster(stage / "cluster", release)
    cluster.up("--chunkservers", 1, "--address", "127.0.0.1")
    laptop, source = let_in(cluster, "laptop", limits=(), release=release)
    (laptop.point / "file").write_bytes(data := os.urandom(300_000))
    cluster.umount(laptop.point)
    cluster.down()
    cluster = LiveCluster(cluster.directory)
    cluster.up()

    wait_until(
        lambda: (
            "KEY"
            in call("access", "replace-authority", cluster.directory, "--force", check=False).stdout
        )
    )
    assert re.search("laptop .* missed .* is refused", replace(cluster.directory, "--force"))
    with pytest.raises(AssertionError, match="has replaced its certificate authority") as refusal:
        laptop.mount(None, source)
    code = re.search(r"readmit SOURCE ([\w-]+)", str(refusal.value))[1]
    assert (
        call("access", "readmit", cluster.directory, code[:-1], check=False).returncode
        == Exit.USAGE
    )
    call("access", "readmit", cluster.directory, code)
    laptop.mount(None, source)
    assert (laptop.point / "file").read_bytes() == data


def test_servers_with_configuration_files_are_renewed(stage, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(stage / "config"))
    meta, chunk = (f"127.0.0.1:{port}" for port in free_ports(2))
    secrets, configs = stage / "secrets", {}
    for number, (role, address) in enumerate({METASERVER: meta, CHUNKSERVER: chunk}.items(), 1):
        configs[role] = stage / f"{role}.toml"
        configs[role].write_text(
            f'cluster = "by-hand"\nserver = {number}\ndata = "{stage / role}"\n'
            f'listen = ["tcp:{address}"]\nidentity = "{secrets}/{role}-{number}"\n'
            + (f'metaservers = ["tcp:{meta}"]\n' if role == CHUNKSERVER else "replicas = 1\n")
        )
    call("access", "issue", secrets, *configs.values())
    call(METASERVER, "--config", configs[METASERVER], "--format")
    servers = [subprocess.Popen([*TIDEFS, role, "--config", configs[role]]) for role in configs]
    try:
        # The cluster is healthy once the chunkserver has registered. A replacement omits a server
        # that the cluster does not know yet.
        wait_until(lambda: call("status", meta, check=False).returncode == 0)
        assert "3 identities are renewed" in replace(meta)
        call("access", "add", meta, "laptop", "--trusted")
    finally:
        for server in servers:
            server.terminate()
            server.wait()
    new = authority_in(Path(secrets, "metaserver-1"))
    assert new.key != authority_in(secrets / "access").key
    assert (secrets / "chunkserver-2" / "authority.pem").read_bytes() == new.certificate
    assert not (secrets / "chunkserver-2" / "authority.key").exists()
    assert "was replaced" in call("access", "issue", secrets, *configs.values(), check=False).stderr
    write_secrets(secrets / "access", zip(("authority.pem", "authority.key"), new, strict=True))
    call("access", "issue", secrets, *configs.values())
