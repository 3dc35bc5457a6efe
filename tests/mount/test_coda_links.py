"""An ordinary user works on a ``coda`` mount behind a slow link with TLS, through an outage."""

import json
import logging
import re
import sys
from contextlib import closing

import pytest
from tidefs.tests.deploy.private_machine import Machine
from tidefs.tests.mount.long_link import ADDRESSES, Link

pytestmark = [
    pytest.mark.full,
    pytest.mark.mount,
    pytest.mark.timeout(600),
    pytest.mark.requires("root", "tun"),
]

log = logging.getLogger(__name__)
log.setLevel(logging.INFO)

OLD_LINES = 30_000
"""About 200 KB."""
OFFLINE_STEPS = 12
"""The outage outlasts the session lease."""

WRITER = """if True:
    import itertools, os, sqlite3, sys, time
    if sys.argv[1] == "database":
        database = sqlite3.connect("m/rows.db", isolation_level=None)
        database.execute("create table steps (number)")
    for number in itertools.takewhile(lambda _: not os.path.exists("stop"), itertools.count()):
        if sys.argv[1] == "database":
            database.execute("insert into steps values (?)", [number])
        else:
            with open("m/log", "a") as log:
                print("step", number, file=log)
        print(number, flush=True)
        time.sleep(1)
"""
ROWS = """if True:
    import shutil, sqlite3
    database = sqlite3.connect(shutil.copy("m/rows.db", "copy.db"))
    assert database.execute("pragma integrity_check").fetchall() == [("ok",)]
    print(*(number for number, in database.execute("select number from steps")))
"""


class Writer:
    """A program that takes one step a second, until the file ``stop`` exists."""

    def __init__(self, machine, name):
        self._path = machine.directory / name
        script = ': >$0.steps; ("$@" $0 >$0.steps; touch $0.ended) </dev/null >$0.errors 2>&1 &'
        machine.user("sh", "-c", script, name, sys.executable, "-c", WRITER)

    def steps(self):
        assert not self._path.with_suffix(".errors").read_text()
        return self._path.with_suffix(".steps").read_text().split()

    def has_ended(self):
        return self._path.with_suffix(".ended").exists()


def shell(machine, script):
    return machine.user("sh", "-e", "-c", script).stdout


def connection(machine):
    program = "import os; os.write(1, os.getxattr('m', 'user.tidefs.stats'))"
    stats = machine.user(sys.executable, "-S", "-c", program).stdout
    return json.loads(stats)["connection"]


@pytest.fixture
def site(round_trip_ms):
    """The office, with the servers and a ``strict`` mount; the laptop; and their link."""
    with (
        closing(Machine("office")) as office,
        closing(Machine("laptop")) as laptop,
        closing(Link(office, laptop, round_trip_ms)) as link,
    ):
        address = ADDRESSES["near"]
        office.tidefs("up", "fs", "--metaservers", 1, "--chunkservers", 1, "--address", address)
        for machine in (office, laptop):
            machine.user("mkdir", "m")
        office.tidefs("mount", "fs", "m")
        shell(office, f"seq {OLD_LINES} >m/log; echo old >m/theirs")
        added = office.tidefs("access", "add", "fs", "laptop", "--trusted").stdout
        laptop.tidefs("mount", "--mode", "coda", re.search(rf"\S+@{address}\S*", added)[0], "m")
        yield office, laptop, link
        for path in laptop.directory.glob("[!m]*/**/*.log"):
            log.info("%s:\n%s", path.name, path.read_text())


@pytest.mark.parametrize("round_trip_ms", [20, 150, 600, 1_500])
def test_a_busy_mount_recovers_from_an_outage(site, round_trip_ms, wait_until):
    office, laptop, link = site

    def until(what, condition):
        wait_until(condition)
        log.info("%s: %s", what, connection(laptop))

    def continue_for(count):
        goals = [(one, len(one.steps()) + count) for one in writers]
        until("the programs continue", lambda: all(len(one.steps()) >= goal for one, goal in goals))

    def arrived():
        lines = office.user("tail", "-n", f"+{OLD_LINES + 1}", "m/log").stdout.split()
        return [lines[1::2], office.user(sys.executable, "-c", ROWS).stdout.split()]

    def has_arrived(steps):
        return all(got[: len(sent)] == sent for got, sent in zip(arrived(), steps, strict=True))

    assert shell(laptop, "ls m >/dev/null; tail -qn 1 m/log m/theirs") == f"{OLD_LINES}\nold\n"
    writers = [Writer(laptop, "logger"), Writer(laptop, "database")]
    continue_for(2)

    link.set(is_up=False)
    until("disconnected", lambda: connection(laptop)["state"] == "disconnected")
    continue_for(OFFLINE_STEPS)
    offline = [one.steps() for one in writers]
    shell(laptop, "echo offline >m/ours")
    shell(office, "echo new >m/theirs; echo added >m/added")

    link.set(is_up=True)
    until("the save arrives", lambda: shell(office, "cat m/ours || true") == "offline\n")
    until("the offline steps arrive", lambda: has_arrived(offline))
    until("the edit is seen", lambda: shell(laptop, "cat m/theirs") == "new\n")
    until("the new file is listed", lambda: "added" in shell(laptop, "ls m"))
    if round_trip_ms <= 150:
        until("connected", lambda: connection(laptop)["state"] == "connected")
    shell(office, "echo newer >m/theirs")
    until("a later edit is seen", lambda: shell(laptop, "cat m/theirs") == "newer\n")

    earlier = [one.steps() for one in writers]
    log.info("%s", laptop.tidefs("reconnect", "m", timeout=None).stdout)
    assert has_arrived(earlier)

    continue_for(2)
    laptop.user("touch", "stop")
    until("the programs end", lambda: all(one.has_ended() for one in writers))
    laptop.tidefs("umount", "m", timeout=None)
    assert arrived() == [one.steps() for one in writers]
    assert shell(office, "ls m").split() == ["added", "log", "ours", "rows.db", "theirs"]
