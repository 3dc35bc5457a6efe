"""Real programs change the same files on an offline laptop and in the office.

The program on the laptop is closed at reconnection, or still runs. Afterwards the data of both
sides can be read, each version passes the program's own check, and a conflict is reported.
"""

import sqlite3
import sys
from contextlib import ExitStack, closing, suppress

import pytest
from tidefs.tests.capabilities import require
from tidefs.tests.mount.coda_sites import Sites, running

pytestmark = pytest.mark.mount


@pytest.fixture
def sites(make_cluster, stage):
    return Sites(make_cluster(), stage)


def run(stack, command, directory, *, stays, **options):
    if stays:
        stack.enter_context(running(command, directory, **options))
        return
    with running(command, directory, **options):
        pass


# --- SQLite ---------------------------------------------------------------------------------------

JOURNAL_MODES = ["delete", "truncate", "persist", "memory", "wal", "off"]
INSERT = """
import sqlite3, sys
mode, who, ending = sys.argv[1:]
db = sqlite3.connect("app.db", isolation_level=None)
db.execute(f"pragma journal_mode={mode}")
add = "insert into t values (?, randomblob(8), randomblob(300))"
db.execute("begin")
db.executemany(add, [(who,)] * 200)
db.execute("commit")
if ending == "in-transaction":
    db.execute("begin")
    db.execute(add, ("uncommitted",))
print(flush=True)
sys.stdin.read()
db.close()
"""


def insert(mode, who, ending):
    return [sys.executable, "-c", INSERT, mode, who, ending]


def rows(path):
    with closing(sqlite3.connect(path)) as db:
        assert db.execute("pragma integrity_check").fetchall() == [("ok",)], path
        return dict(db.execute("select who, count(*) from t not indexed group by who"))


def test_sqlite(sites):
    endings = [("closed", "closed"), ("open", "closed"), ("in-transaction", "closed")]
    endings += [("closed", "open"), ("open", "open")]
    cases = {f"{mode}-{a}-{b}": (mode, a, b) for mode in JOURNAL_MODES for a, b in endings}
    for name, (mode, *_) in cases.items():
        (sites.office / name).mkdir()
        with closing(sqlite3.connect(sites.office / name / "app.db")) as db:
            db.execute(f"pragma journal_mode={mode}")
            db.executescript("create table t(who, n, pad); create index i on t(n);")
    sites.leave()
    with ExitStack() as stack:
        for name, (mode, *ends) in cases.items():
            for who, ending in zip(("laptop", "office"), ends, strict=True):
                directory = getattr(sites, who) / name
                run(stack, insert(mode, who, ending), directory, stays=ending != "closed")
        sites.come_back()
    assert sorted(sites.come_back()) == sorted(f"/{name}/app.db" for name in cases)
    for name in cases:
        (copy,) = (sites.office / name).glob("app (conflict*).db")
        assert rows(sites.office / name / "app.db") == {"office": 200}, name
        assert rows(copy) == {"laptop": 200}, name


@pytest.mark.parametrize("ending", ["", "begin; insert into t values ('uncommitted')"], ids=bool)
def test_sqlite_does_not_use_the_journal_of_the_other_version(sites, ending):
    with ExitStack() as stack:

        def connect(path):
            return stack.enter_context(
                closing(sqlite3.connect(path, timeout=0, isolation_level=None))
            )

        office = connect(sites.office / "app.db")
        office.execute("create table t(who)")
        sites.leave()
        laptop = connect(sites.laptop / "app.db")
        laptop.executescript(f"insert into t values ('laptop'); {ending}")
        office.execute("insert into t values ('office')")
        sites.come_back()
        # Without syncs, the journal is valid from the first change, and not only during the commit.
        office.executescript("pragma synchronous=off; begin; insert into t values ('office')")
        with suppress(sqlite3.OperationalError):
            laptop.execute("rollback" if ending else "select * from t").fetchall()
        assert (sites.office / "app.db-journal").exists()
        office.execute("commit")
        laptop.close()
        (copy,) = sites.laptop.glob("app (conflict*).db")
        assert rows(copy) == {"laptop": 1}
        both = connect(sites.laptop / "app.db")
        both.execute("attach ? as copy", [str(copy)])
        both.execute("insert into t select * from copy.t")
    assert rows(sites.office / "app.db") == {"office": 2, "laptop": 1}


def test_sqlite_changed_on_one_side(sites):
    cases = {f"{mode}-{end}": (mode, end) for mode in JOURNAL_MODES for end in ("closed", "open")}
    for name in cases:
        (sites.office / name).mkdir()
        with closing(sqlite3.connect(sites.office / name / "app.db")) as db:
            db.execute("create table t(who, n, pad)")
    sites.leave()
    with ExitStack() as stack:
        for name, (mode, end) in cases.items():
            run(stack, insert(mode, "laptop", end), sites.laptop / name, stays=end == "open")
        sites.come_back()
    assert sites.come_back() == []
    sites.cluster.call("umount", sites.laptop)
    for name in cases:
        assert rows(sites.office / name / "app.db") == {"laptop": 200}, name


# --- editors --------------------------------------------------------------------------------------


def vim(settings):
    def command(who):
        steps = [f"set swapfile updatecount=200 directory=. backupskip= {settings}", "edit notes"]
        steps += [f"call setline(1, '{who}')", "write", "silent !echo; cat", "quit"]
        return ["vim", "-u", "NONE", "-i", "NONE", "-N", "-es", *(f"+{step}" for step in steps)]

    return command


def emacs(settings):
    def command(who):
        program = f"""(progn (setq backup-enable-predicate (lambda (_) t) {settings})
            (find-file "notes") (erase-buffer) (insert "{who}\\n") (save-buffer)
            (insert "unsaved") (do-auto-save) (send-string-to-terminal "\\n")
            (ignore-errors (read-from-minibuffer "")) (unlock-buffer))"""
        return ["emacs", "-Q", "--batch", "--eval", program]

    return command


EDITORS = {
    "vim": [vim("backupcopy=no"), vim("backupcopy=yes"), vim("backupcopy=no backup")],
    "emacs": [emacs(""), emacs("backup-by-copying t"), emacs("file-precious-flag t")],
}


@pytest.mark.parametrize("editor", EDITORS)
def test_editors(sites, editor):
    require(programs=[editor])
    cases = {
        f"{at}-{stays}": (command, stays)
        for at, command in enumerate(EDITORS[editor])
        for stays in (False, True)
    }
    for name in cases:
        (sites.office / name).mkdir()
        (sites.office / name / "notes").write_text("base\n")
    sites.leave()
    with ExitStack() as stack:
        for name, (command, stays) in cases.items():
            run(stack, command("laptop"), sites.laptop / name, stays=stays)
            run(stack, command("office"), sites.office / name, stays=False)
        sites.come_back()
    listed = sites.come_back()
    for name in cases:
        assert f"/{name}/notes" in listed
        (copy,) = (sites.office / name).glob("notes (conflict*)")
        assert (sites.office / name / "notes").read_text() == "office\n", name
        assert copy.read_text() == "laptop\n", name
