"""PostgreSQL on a mount: committed rows survive any crash, and are visible on another mount.

Needs Debian's ``postgresql``. The server refuses to run as root, so it runs as its own user.
"""

import argparse
import os
import pwd
import random
import subprocess
import threading
from pathlib import Path

from registry import campaign
from tidefs.tests.campaign.steps import CampaignError, run, say, wait_until
from tidefs.tests.isolation import unmount
from tidefs.tests.live_cluster import LiveCluster, kill_and_wait, temporary_cluster

USER = "postgres"
WRITERS = 3
COMMITS_PER_TURN = 200
VICTIMS = ("the database", "its machine", "everything")
OPTIONS = "-c listen_addresses= -c shared_buffers=16MB"


class Database:
    """One data directory, served from either mount. ``committed`` maps each writer to its last
    acknowledged row."""

    def __init__(self, cluster: LiveCluster, point: Path) -> None:
        self.point = point
        self.committed = dict.fromkeys(range(WRITERS), 0)
        found = sorted(Path("/usr/lib/postgresql").glob("*/bin"))
        if not found:
            raise CampaignError("PostgreSQL is missing: apt install postgresql")
        self._programs = found[-1]
        self._sockets = cluster.directory.parent / "sockets"
        self._sockets.mkdir()
        account = pwd.getpwnam(USER)
        cluster.directory.parent.chmod(0o755)
        (point / "base").mkdir()
        for directory in (self._sockets, point / "base"):
            os.chown(directory, account.pw_uid, account.pw_gid)
        self._run("initdb", "--data-checksums", "-A", "trust", "-D", self._data)

    @property
    def _data(self) -> Path:
        return self.point / "base" / "data"

    def _command(self, program: str, *words: str | Path) -> list[str]:
        as_user = ("setpriv", f"--reuid={USER}", f"--regid={USER}", "--clear-groups")
        return [*as_user, str(self._programs / program), *map(str, words)]

    def _run(self, program: str, *words: str | Path) -> str:
        return run(*self._command(program, *words), cwd=Path("/"))

    def start(self) -> None:
        """Start the server on the current mount; after a crash it recovers first."""
        for left in (self._data / "postmaster.pid", *self._sockets.glob(".s.*")):
            left.unlink(missing_ok=True)  # left by a killed server
        log = self._sockets / "log"
        options = f"-k {self._sockets} {OPTIONS}"
        try:
            self._run("pg_ctl", "-D", self._data, "-l", log, "-w", "-o", options, "start")
        except CampaignError as error:
            raise CampaignError(f"{error}\n{log.read_text()[-3000:]}") from None

    def stop(self) -> None:
        self._run("pg_ctl", "-D", self._data, "-m", "fast", "stop")

    def pids(self) -> list[int]:
        """The ids of this server's processes: the postmaster and its children."""
        postmaster = (self._data / "postmaster.pid").read_text().split()[0]
        command = ["pgrep", "-P", postmaster]
        found = subprocess.run(command, capture_output=True, text=True, check=False)
        return [int(pid) for pid in (postmaster, *found.stdout.split())]

    def ask(self, statement: str) -> str:
        return self._run("psql", "-h", self._sockets, "-qAt", "-c", statement, USER).strip()

    def insert(self, writer: int, dice: random.Random) -> None:
        """Insert rows, one per transaction, until the server dies."""
        psql = subprocess.Popen(
            self._command("psql", "-h", self._sockets, "-qAt", USER),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            text=True,
            bufsize=1,
            cwd="/",
        )
        assert psql.stdin is not None
        assert psql.stdout is not None
        try:
            while True:
                row, length = self.committed[writer] + 1, dice.choice((1, 50, 3_000))
                psql.stdin.write(
                    f"insert into rows values ({writer}, {row}, repeat('x', {length}))"
                    " returning row;\n"
                )
                if psql.stdout.readline().strip() != str(row):
                    return
                self.committed[writer] = row
        except OSError:
            return
        finally:
            psql.kill()
            psql.wait()

    def check(self) -> None:
        """Check that all committed rows exist. One further row per writer is in doubt."""
        for writer, last in self.committed.items():
            answer = self.ask(f"select count(*), max(row) from rows where writer = {writer}")
            count, newest = map(int, answer.split("|"))
            if not last <= count == newest <= last + 1:
                raise CampaignError(f"writer {writer}: {last} rows committed, found {answer}")
            self.committed[writer] = newest

    def verify(self) -> None:
        """Stop the server, and verify the checksum of every page."""
        self.stop()
        self._run("pg_checksums", "-c", "-D", self._data)


@campaign
def database(options: argparse.Namespace) -> None:
    """PostgreSQL killed, moved to another mount, and everything killed at once, twice each."""
    with temporary_cluster(3, 3, metaservers=3, mode=options.mode) as cluster:
        active, standby = cluster.mount("one"), cluster.mount("other")
        base, dice = Database(cluster, active), random.Random(1)
        base.start()
        base.ask("create table rows (writer int, row int, text text, primary key (writer, row))")
        for victim in VICTIMS * 2:
            _write_until_killed(cluster, base, victim, dice)
            if victim == "its machine":
                unmount(active)
                base.point, active, standby = standby, standby, active
            elif victim == "everything":
                for point in (active, standby):
                    unmount(point)
                cluster.up()
                cluster.mount(active.name)
            base.start()
            base.check()
            if not os.path.ismount(standby):
                cluster.mount(standby.name)
            say(f"{victim} died; {sum(base.committed.values())} commits survived")
        base.verify()


def _write_until_killed(
    cluster: LiveCluster, base: Database, victim: str, dice: random.Random
) -> None:
    wanted = sum(base.committed.values()) + COMMITS_PER_TURN + dice.randrange(COMMITS_PER_TURN)
    writers = [
        threading.Thread(target=base.insert, args=(number, random.Random(number)))
        for number in base.committed
    ]
    for writer in writers:
        writer.start()
    wait_until(lambda: sum(base.committed.values()) >= wanted, f"{wanted} commits", 120)
    pids = base.pids()
    if victim == "its machine":
        pids.append(cluster.client_pid(base.point))
    elif victim == "everything":
        pids += [*cluster.client_pids(), *cluster.pids().values()]
    dice.shuffle(pids)
    kill_and_wait(*pids, missing_ok=True)  # a backend can exit with its postmaster
    for writer in writers:
        writer.join()
