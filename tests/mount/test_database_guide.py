"""Each combination that ``docs/recipes/databases.md`` calls safe, with the real program.

Two processes commit concurrently. Then a writer is killed within a transaction, and later a writer
together with its client. Every commit must survive, and no part of another transaction.
"""

import json
import os
import re
import shutil
import signal
import subprocess
import sys
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
from tidefs.tests.live_cluster import kill_and_wait
from tidefs.tests.mount.lock_processes import SHORT_LEASE
from tidefs.tests.tidy.packages import ROOT
from tidefs.tests.waiting import wait_until

pytestmark = [pytest.mark.mount, pytest.mark.slow]

UNPACKED = ROOT / "build" / "postgresql"
POSTGRESQL = [one for top in (Path("/"), UNPACKED) for one in top.glob("usr/lib/postgresql/*/bin")]
NOBODY = 65_534
COMMITS = 2
PIPES = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}


def safe_in_the_guide():
    """The databases that are safe, by mode and number of machines."""
    found = {}
    guide = (ROOT / "docs/recipes/databases.md").read_text()
    for name, *cells in re.findall(r"^\| (.+) \| (.+) \| (.+) \|$", guide, re.MULTILINE):
        for machines, cell in enumerate(cells, 1):
            for mode in re.findall(r"`(\w+)`", cell):
                kinds = re.findall(r"`(\w+)`", name) or [name.lower()]
                found.setdefault((mode, machines), []).extend(kinds)
    assert found
    return found


SAFE = safe_in_the_guide()


def mount(cluster, name, mode):
    return cluster.mount(name, "--mode", mode)


def locks_of(cluster):
    return json.loads(cluster.call("locks", cluster.directory, "--json").stdout)["locks"]


@contextmanager
def running(command, **options):
    with subprocess.Popen(command, **options) as process:
        try:
            yield process
        finally:
            process.kill()


def tell(process, line):
    print(line, file=process.stdin, flush=True)


def ask(process, line):
    tell(process, line)
    return int(process.stdout.readline())


def commit_concurrently(processes, line):
    for process in processes * COMMITS:
        tell(process, line)
    numbers = [int(process.stdout.readline()) for process in processes * COMMITS]
    assert sorted(numbers) == list(range(1, 2 * COMMITS + 1))


@pytest.mark.parametrize(("mode", "machines"), SAFE)
def test_sqlite_and_lmdb(make_cluster, mode, machines):
    cluster = make_cluster(session_lease=SHORT_LEASE)
    one = mount(cluster, "one", mode)
    two = one if machines == 1 else mount(cluster, "two", mode)
    kinds = [kind for kind in SAFE[mode, machines] if kind != "postgresql"]
    program = sys.executable, Path(__file__).with_name("database_user.py")

    def user(stack, point, kind, number):
        process = stack.enter_context(running([*program, kind, point / kind], **PIPES))
        assert ask(process, "read") == number, kind
        return process

    with ExitStack() as lasting:
        with ExitStack() as killed:
            others = {}
            for kind in kinds:
                writer = user(killed, one, kind, 0)
                other = others[kind] = user(killed if two == one else lasting, two, kind, 0)
                commit_concurrently([writer, other], "add")
                ask(writer, "begin")
                writer.kill()
                assert ask(other, "add") == 2 * COMMITS + 1, kind
                writer = user(killed, one, kind, 2 * COMMITS + 1)
                ask(writer, "add")
                ask(writer, "begin")
            kill_and_wait(cluster.client_pid(one))
        for kind in kinds if two != one else ():
            assert ask(others[kind], "add") == 2 * COMMITS + 3, kind
        mount(cluster, "one", mode)
        wait_until(lambda: not locks_of(cluster))
        for kind in kinds:
            user(lasting, one, kind, 2 * COMMITS + 1 + machines)


class Postgresql:
    """Runs the programs, which refuse to run as root. ``home`` has the only socket."""

    def __init__(self, home):
        self.home = home
        libraries = ":".join(map(str, UNPACKED.glob("usr/lib/*-linux-*")))
        self.options = {"env": {"LD_LIBRARY_PATH": libraries, "PGHOST": str(home)}, "cwd": "/"}
        self._as_user = []
        if not os.getuid():
            # The capability lets the user search the directories of root's test.
            self._as_user = ["setpriv", f"--reuid={NOBODY}", "--securebits=+no_setuid_fixup"]
            self._as_user += [f"--{one}-caps=+dac_read_search" for one in ("inh", "ambient")]
            os.chown(home, NOBODY, -1)

    def command(self, program, *words):
        return [*self._as_user, POSTGRESQL[0] / program, *words]

    def succeeds(self, *words):
        return subprocess.call(self.command(*words), **self.options) == 0

    def session(self):
        return running(self.command("psql", "-qAt", "postgres"), **PIPES, **self.options)

    @contextmanager
    def serving(self, data):
        """Run a server, and kill all its processes at the end."""
        command = self.command("postgres", "-D", data, "-k", self.home, "-h", "", "-B", "64")
        memory = ("-c", "dynamic_shared_memory_type=mmap")  # leaves nothing in /dev/shm
        with running([*command, *memory], **self.options) as server:
            try:
                wait_until(lambda: server.poll() or self.succeeds("pg_isready", "-q"))
                yield server
            finally:
                server.send_signal(signal.SIGSTOP)
                children = subprocess.getoutput(f"pgrep -P {server.pid}")
                for child in children.split():
                    with suppress(ProcessLookupError):
                        kill_and_wait(int(child))


@pytest.fixture(scope="module")
def postgresql():
    assert POSTGRESQL, f"run `deploy/system-packages postgresql {UNPACKED}`"
    with TemporaryDirectory() as home:
        programs, data = Postgresql(Path(home)), Path(home, "data")
        assert programs.succeeds("initdb", "-kN", "--wal-segsize=1", "-A", "trust", data)
        for template in sorted((data / "base").iterdir(), key=lambda one: int(one.name))[:2]:
            shutil.rmtree(template)  # two thirds of all files
        yield programs


@pytest.mark.parametrize("mode", [key[0] for key, kinds in SAFE.items() if "postgresql" in kinds])
def test_postgresql(make_cluster, postgresql, mode):
    """After the client is killed, the server starts on another mount."""
    cluster = make_cluster(session_lease=SHORT_LEASE)
    one, two = mount(cluster, "one", mode), mount(cluster, "two", mode)
    subprocess.run(["cp", "-a", postgresql.home / "data", one], check=True)
    read = "select string_agg(distinct number::text, ' ') from rows;"
    begin = "begin; lock rows; update rows set number = number + 1;"
    add = f"{begin} {read}\n commit;"
    create = "create table rows as select 0 as number from generate_series(1, 500);"
    with ExitStack() as sessions:
        with postgresql.serving(one / "data"):
            both = [sessions.enter_context(postgresql.session()) for _ in range(2)]
            assert ask(both[0], create + read) == 0
            commit_concurrently(both, add)
            ask(both[0], f"{begin} checkpoint; {read}")
        with postgresql.serving(one / "data"):
            session = sessions.enter_context(postgresql.session())
            assert ask(session, add) == 2 * COMMITS + 1
            ask(session, begin + read)
            kill_and_wait(cluster.client_pid(one))
    with postgresql.serving(two / "data") as server:
        with postgresql.session() as session:
            assert ask(session, read) == 2 * COMMITS + 1
        server.send_signal(signal.SIGINT)
        assert server.wait() == 0
    assert postgresql.succeeds("pg_checksums", "--check", two / "data")
