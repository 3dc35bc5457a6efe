"""Programs with the classic crash bugs, their corrections, and real programs, with their checks."""

import os
import shlex
import shutil
import sys
from typing import NamedTuple

from tidefs.tests.capabilities import require

OUTPUT = '"$TIDEFS_STRESS_OUTPUT"'


class Program(NamedTuple):
    run: str
    check: str
    prepare: str = ""

    def options(self):
        prepare = ["--prepare", self.prepare] if self.prepare else []
        return [*prepare, "--run", self.run, "--check", self.check]


class Bug(NamedTuple):
    """``in_strict``: mode strict permits the failure too. ``crash``, ``remedy``: parts of the
    report, where only synced changes are certain."""

    program: Program
    corrected: str
    in_strict: bool
    crash: str
    remedy: str


OLD = "echo old > f"
OLD_OR_NEW = "grep -qx -e old -e new f"
NEW_IF_SAVED = f"if grep -q saved {OUTPUT}; then grep -qx new f; else {OLD_OR_NEW}; fi"
SAFE_SAVE = "echo new > t; sync t; mv t f"
DROP_ZEROS = r"sed -i 's/\x00*$//' {};"
"""The recovery of a file that a program appends to."""

BUGS = {
    "a rewrite in place": Bug(
        Program("echo new > f; sync f", OLD_OR_NEW, OLD),
        SAFE_SAVE,
        True,
        "after call 1 (open f with O_TRUNC), and loses nothing",
        "Do not change a file in place",
    ),
    "a rename without fsync": Bug(
        Program("echo new > t; mv t f; sync .", OLD_OR_NEW, OLD),
        f"{SAFE_SAVE}; sync .",
        False,
        "(rename t to f), and loses call 2 (write 4 bytes at 0 to t)",
        "Call fsync(2) on t before call 4.",
    ),
    "a missing fsync of the directory": Bug(
        Program(f"{SAFE_SAVE}; echo saved", NEW_IF_SAVED, OLD),
        f"{SAFE_SAVE}; sync .; echo saved",
        True,
        '(print "saved"), and loses call 5 (rename t to f)',
        "Call fsync(2) on the working directory before call 6.",
    ),
    "an index before its data": Bug(
        Program(
            "echo key >> index; sync index; echo key >> data; sync data",
            f"{DROP_ZEROS.format('index')} ! test -s index || cmp index data",
            "touch index data",
        ),
        "echo key >> data; sync data; echo key >> index; sync index",
        True,
        "(write 4 bytes at 0 to index), and loses nothing",
        "after all that it refers to is written and synced",
    ),
    "unlink before rename": Bug(
        Program("echo new > t; sync t; rm f; mv t f; sync .", OLD_OR_NEW, OLD),
        f"{SAFE_SAVE}; sync .",
        True,
        "(remove f), and loses nothing",
        "rename(2) replaces a file atomically",
    ),
    "a record in two writes": Bug(
        Program(
            "{ printf key=; echo value; } >> log; sync log",
            f"{DROP_ZEROS.format('log')} ! grep -vx key=value log",
            "touch log",
        ),
        "echo key=value >> log; sync log",
        True,
        "(write 4 bytes at 0 to log), and loses nothing",
        "Write each record with one call",
    ),
    "an acknowledgement before fsync": Bug(
        Program(
            "echo entry >> log; echo saved; sync log",
            f"! grep -q saved {OUTPUT} || grep -q entry log",
            "touch log",
        ),
        "echo entry >> log; sync log; echo saved",
        True,
        '(print "saved"), and loses call 1 (write 6 bytes at 0 to log)',
        "Call fsync(2) on log before call 3.",
    ),
}


def daemon(pid_file):
    """Starts a process that has no parent, a session of its own and an empty environment, and that
    ignores SIGTERM. Waits until the process has written its id."""
    script = (
        f'trap "" TERM; echo $$ > {pid_file}.new; mv {pid_file}.new {pid_file}; exec sleep 1000'
    )
    start = f"setsid -f env -i sh -c '{script}' > /dev/null 2>&1"
    return f"{{ {start}; until test -e {pid_file}; do sleep .01; done; }}"


def python(source, *options):
    return shlex.join([sys.executable, *options, "-c", source])


ACKNOWLEDGED = 'len(open(os.environ["TIDEFS_STRESS_OUTPUT"]).readlines())'


def sqlite(journal_mode, synchronous):
    """Creates a database, and commits three transactions of two rows."""
    run = f"""import sqlite3
db = sqlite3.connect("db", isolation_level=None)
db.executescript("pragma synchronous={synchronous}; pragma journal_mode={journal_mode}")
db.execute("create table t (n, filler)")
for n in range(3):
    db.execute("insert into t values (?1, zeroblob(3000)), (?1, zeroblob(3000))", [n])
    print("committed", n)
db.close()"""
    check = f"""import os, sqlite3
db = sqlite3.connect("db")
assert db.execute("pragma integrity_check").fetchall() == [("ok",)]
db.execute("create table if not exists t (n, filler)")
(rows,) = db.execute("select count(*) from t").fetchone()
assert rows % 2 == 0 and rows >= 2 * {ACKNOWLEDGED}, rows"""
    return Program(python(run, "-S"), python(check, "-S"))


def lmdb(options="", *, exists=True):
    """Commits three transactions of two keys."""
    run = f"""import lmdb
db = lmdb.open("db", map_size=1 << 20, {options})
for n in range(3):
    with db.begin(write=True) as transaction:
        transaction.put(b"a%d" % n, b"x" * 3000), transaction.put(b"b%d" % n, b"x" * 3000)
    print("committed", n)"""
    check = f"""import lmdb, os
values = [value for _, value in lmdb.open("db", map_size=1 << 20).begin().cursor()]
assert set(values) <= {{b"x" * 3000}}
assert len(values) % 2 == 0 and len(values) >= 2 * {ACKNOWLEDGED}, len(values)"""
    prepare = python('import lmdb; lmdb.open("db", map_size=1 << 20)') if exists else ""
    return Program(python(run), python(check), prepare)


def git(fsync=""):
    """Commits a change. The repository must stay intact; the commit may be lost."""
    commit = "commit -qam message"
    identity = "git config user.name A; git config user.email a@example.com"
    return Program(
        f"echo new > f; git {f'-c core.fsync={fsync}' if fsync else ''} {commit}",
        "git fsck --full && git log > /dev/null",
        f"git init -q --template=; {identity}; {OLD}; git add f; git {commit}",
    )


def provide_redis_server(directory, monkeypatch):
    """Debian's package redis-server would start a service. Its program is only this link to one of
    redis-tools."""
    require(programs=["redis-cli"])
    (directory / "redis-server").symlink_to(shutil.which("redis-check-rdb"))
    monkeypatch.setenv("PATH", f"{directory}:{os.environ['PATH']}")


def redis(appendfsync, directory):
    """Increments a counter three times. The server is a daemon, whose socket is in ``directory``,
    so that a server of an earlier command would answer."""
    socket, log = directory / "socket", directory / "log"
    client = f"redis-cli -s {socket}"
    start = f""": > {log}; redis-server --daemonize yes --port 0 --unixsocket {socket} --save '' \\
  --pidfile {directory}/pid --logfile {log} --appendonly yes --appendfsync {appendfsync}
until {client} ping 2>&1 | grep -q PONG; do
  if grep 'Bad file format' {log}; then exit 1; fi; sleep .02
done"""
    return Program(
        f"{start}; {client} -r 3 incr n",
        f"{start}; test $({client} get n) -ge $(wc -l < {OUTPUT})",
        f"{start}; {client} set n 0",
    )


SED = Program("sed -i s/old/new/ f", OLD_OR_NEW, OLD)
