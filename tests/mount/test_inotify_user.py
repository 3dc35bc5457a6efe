"""inotify on the mount of an ordinary user."""

import json
import sys

import pytest
from tidefs.tests.deploy.private_machine import Machine

pytestmark = [
    pytest.mark.full,
    pytest.mark.mount,
    pytest.mark.requires("root"),
]

WATCH = """if True:
    import json, os, pathlib, subprocess
    from tidefs.tests.mount.watching import Watcher, status

    here, there = pathlib.Path.cwd() / "here", pathlib.Path.cwd() / "there"
    (there / "closed").mkdir()
    with Watcher(here, here / "closed") as watcher:
        watcher.take(there)
        (there / "open").mkdir()
        events = watcher.take(there)
        replayer = subprocess.check_output(["pgrep", "-f", "replayer_process.py$"]).split()[0]
        os.kill(int(replayer), 19)  # SIGSTOP, until the user has lost the permission
        (there / "closed/new").mkdir()
        (there / "closed").chmod(0o500)
        os.kill(int(replayer), 18)
        print(json.dumps([events + watcher.take(there), status(here)]))
"""


def test_a_change_that_the_user_may_not_make_is_reported_as_missed():
    machine = Machine()
    try:
        points = [machine.directory / name for name in ("here", "there")]
        for point in points:
            machine.user("mkdir", point)
            machine.tidefs("mount", machine.directory / "cluster", point)
        events, status = json.loads(machine.user(sys.executable, "-c", WATCH).stdout)
        for point in reversed(points):
            machine.tidefs("umount", point)
    finally:
        machine.close()
    assert events[0] == "CREATE|ISDIR here/open"
    assert "ATTRIB|ISDIR here/closed" in events
    assert status["missed"] == 1
    assert "may not make the change (create 'closed/new')" in status["trouble"]
