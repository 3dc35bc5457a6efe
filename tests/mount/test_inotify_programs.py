"""Common watchers on one mount see the changes that another mount makes."""

import select
import subprocess
import sys

import pytest
from tidefs.deploy.fstest.stress.workloads.file_calls import sync_directory
from tidefs.tests.capabilities import require
from tidefs.tests.mount.watching import until_reported
from tidefs.tests.waiting import wait_until

pytestmark = pytest.mark.mount

WATCHDOG = """
import os, sys
from watchdog.events import FileSystemEventHandler
from watchdog.observers.inotify import InotifyObserver

class Handler(FileSystemEventHandler):
    def on_any_event(self, event):
        paths = filter(None, (event.src_path, event.dest_path))
        print(event.event_type, *map(os.path.relpath, paths), flush=True)

observer = InotifyObserver()
observer.schedule(Handler(), os.getcwd(), recursive=True)
observer.start()
observer.join()
"""
NODE = "require('fs').watch('.', (kind, name) => console.log(kind, name))"

PROGRAMS = {
    "inotifywait": (
        ["inotifywait", "--monitor", "--recursive", "--quiet", "--format", "%e %f", "."],
        ["CREATE a", "MODIFY a", "MOVED_TO b", "DELETE b"],
    ),
    "watchdog": (
        [sys.executable, "-c", WATCHDOG],
        ["created a", "modified a", "moved a b", "deleted b"],
    ),
    "node": (["node", "-e", NODE], ["rename a", "change a", "rename b", "rename b"]),
}
"""The command, and a line of its output for a create, a write, a rename and a delete."""


@pytest.mark.parametrize("mode", ["strict", "afs", "nfs"])
@pytest.mark.parametrize("program", PROGRAMS)
def test_a_program_sees_creates_writes_renames_and_deletes(standing, tmp_path, program, mode):
    require(**{"modules" if program == "watchdog" else "programs": [program]})
    here, there = standing.pair("--mode", mode)
    command, expected = PROGRAMS[program]
    changes = (
        (there / "a").touch,
        lambda: (there / "a").write_text("text"),
        lambda: (there / "a").rename(there / "b"),
        (there / "b").unlink,
    )
    log = tmp_path / "output"
    with log.open("w") as output, subprocess.Popen(command, cwd=here, stdout=output) as process:

        def has_seen(name):
            assert process.poll() is None, f"{program} has exited"
            return name in log.read_text()

        try:
            for change, line in zip(changes, expected, strict=True):
                until_reported(there, has_seen)
                start = len(log.read_text())
                change()
                sync_directory(there)
                wait_until(lambda: line in log.read_text()[start:].splitlines())  # noqa: B023
        finally:
            process.kill()


def test_tail_follows_a_rotated_log_with_the_options_of_the_guide(standing):
    here, there = standing.pair("--mode", "strict")
    (there / "log").write_text("0\n")
    command = ["tail", "-F", "--max-unchanged-stats=0", "--sleep-interval=0.1", here / "log"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as tail:
        try:
            for number in range(4):
                assert select.select([tail.stdout], [], [], 3)[0], "slower than a rotation"
                assert tail.stdout.readline() == f"{number}\n"
                (there / "log").rename(there / "log.1")
                (there / "log").write_text(f"{number + 1}\n")
        finally:
            tail.kill()
