"""A cluster of three commands survives the power cut of any machine, and replaces machines without
an error in any program. The machines are network namespaces with disks of their own."""

import json
import os
import random
from contextlib import ExitStack

import pytest
from tidefs.tests.capabilities import require
from tidefs.tests.deploy.busy_programs import busy
from tidefs.tests.deploy.machines import Machine
from tidefs.tests.deploy.server_room import Server, found
from tidefs.tests.deploy.synced_files import SIZES
from tidefs.tests.live_cluster import Stage, clear
from tidefs.tests.namespaces import Net
from tidefs.tests.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.mount, pytest.mark.timeout(1200)]

NAMES = ("alpha", "beta", "gamma", "delta")


def point_of(machine):
    return machine.directory / "files"


def mount(machine, source="DIR"):
    point_of(machine).mkdir(exist_ok=True)
    machine.tidefs(
        "mount", machine.cluster_directory if source == "DIR" else source, point_of(machine)
    )
    return point_of(machine)


def status_on(server):
    done = server.tidefs("status", server.cluster_directory, "--json", check=False)
    return json.loads(done.stdout)


def is_redundant(server):
    """Whether the cluster has three machines, and can lose any of them."""
    status = status_on(server)
    survival = status["survival"] or {}
    counts = [survival.get(key) for key in ("machines", "machines_up", "losses")]
    return status["healthy"] and counts == [3, 3, 1]


def invitation_in(output):
    return found(r"tidefs join (\S+) ", output)


def create(first, *others):
    """Run one command on each machine, and return the invitation."""
    invitation = invitation_in(first.command("up", "DIR", "--address", first.address))
    for server in others:
        server.command("join", invitation, "DIR")
    return invitation


def cut_power(server):
    server.power_off()
    clear(point_of(server))


class Files:
    """Files of all sizes, with the content that their last fsync has covered."""

    def __init__(self):
        self._contents = {}
        self._chance = random.Random(1)

    def create(self, server):
        for size in SIZES:
            self._append(server, f"{server.name}-{len(self._contents)}", size)

    def read_and_write(self, server):
        for name, content in self._contents.items():
            assert (point_of(server) / name).read_bytes() == content, f"{name} on {server.name}"
            self._append(server, name, 50)

    def _append(self, server, name, size):
        data = self._chance.randbytes(size)
        with (point_of(server) / name).open("ab") as file:
            file.write(data)
            file.flush()
            os.fsync(file.fileno())
        self._contents[name] = self._contents.get(name, b"") + data


@pytest.fixture
def machines(tmp_path_factory, _clean_machine):
    """Four servers and a laptop."""
    require("loop")
    with Net([*NAMES, "laptop"]) as net, ExitStack() as stack:
        # With a long path, the sockets of all machines would be in one directory below /run.
        stage, made = tmp_path_factory.mktemp("site"), []
        stack.callback(Stage(stage).close)
        for name in NAMES:
            made.append(Server(net, name, stage))
            stack.callback(cut_power, made[-1])
        made.append(Machine(net, "laptop", stage))
        stack.callback(clear, made[-1].directory)
        yield made


def survive_power_cut(victim, others, files):
    """The victim syncs files just before its power fails."""
    for server in (*others, victim):
        files.create(server)
    (victim.home / "unsynced").write_bytes(b"lost")
    cut_power(victim)
    for server in others:
        files.read_and_write(server)
        files.create(server)


def test_any_machine_can_lose_power(machines):
    three, files = machines[:3], Files()
    create(*three)
    assert is_redundant(three[-1])
    for server in three:
        mount(server)
    for victim in three:
        survive_power_cut(victim, [server for server in three if server is not victim], files)
        victim.boot()
        assert not any(path.read_bytes() for path in victim.home.glob("unsynced"))
        wait_until(victim.servers_run)
        wait_until(lambda victim=victim: is_redundant(victim))
        mount(victim)


def test_a_dead_machine_is_replaced_beside_programs(machines, tmp_path):
    alpha, beta, gamma, delta, _ = machines
    create(alpha, beta, gamma)
    with busy(mount(beta), tmp_path) as programs:
        cut_power(alpha)
        programs.advance()
        assert not is_redundant(beta)
        delta.command("join", invitation_in(beta.command("invite", "DIR")), "DIR")
        programs.advance()
        assert "alpha is retired" in gamma.command("retire", "DIR", "alpha", "--yes")
        wait_until(lambda: is_redundant(delta))
    cut_power(beta)
    programs.check(mount(delta))


def test_the_leader_is_retired_beside_programs_on_a_laptop(machines, tmp_path):
    alpha, beta, gamma, delta, laptop = machines
    invitation = create(alpha, beta, gamma)
    token = found(
        r"tidefs mount (\S+) ", alpha.command("access", "add", "DIR", "laptop", "--trusted")
    )
    with busy(mount(laptop, token), tmp_path) as programs:
        delta.command("join", invitation, "DIR")
        programs.advance()
        [host] = [one["host"] for one in status_on(delta)["servers"] if one["state"] == "leader"]
        [leader] = [server for server in (alpha, beta, gamma) if server.name == host]
        assert f"{host} is retired" in delta.command("retire", "DIR", host, "--yes")
        wait_until(lambda: not leader.net.pids(host))
        wait_until(lambda: is_redundant(delta))
        programs.advance()
        cut_power(next(server for server in (beta, gamma) if server is not leader))
    programs.check(mount(delta))
