"""An interrupted stress test leaves no mount, process or file. The tests run on a private machine,
where everything that remains is visible."""

import json
import signal
import sys

import pytest
from tidefs.deploy.terminal.exits import Exit
from tidefs.tests.deploy.private_machine import Machine
from tidefs.tests.waiting import wait_until

pytestmark = [
    pytest.mark.full,
    pytest.mark.mount,
    pytest.mark.requires("root"),
]

INTERRUPT = """if True:
    import os, signal, subprocess, sys
    number, times, moment, *options = sys.argv[1:]
    line = [sys.executable, "-m", "tidefs.deploy", "stress", "--duration", "10s", *options]
    line.append("--verbose")
    test = subprocess.Popen(line, stderr=subprocess.PIPE, text=True, start_new_session=True)
    for text in test.stderr:
        if moment in text:
            break
    else:
        sys.exit(f"the output has no {moment}")
    for _ in range(int(times)):  # to the process group, as a terminal does
        os.killpg(test.pid, int(number))
        sys.stderr.write(test.stderr.readline())
    sys.stderr.write(test.stderr.read())
    print(test.wait())
"""


@pytest.fixture
def machine():
    machine = Machine()
    machine.user("mkdir", "home", "tmp")
    machine.directory.chmod(0o755)
    yield machine
    machine.close()


def environment(machine):
    own = machine.directory
    unset = "-u", "XDG_CACHE_HOME", "-u", "XDG_STATE_HOME"
    return "env", *unset, f"HOME={own}/home", f"TMPDIR={own}/tmp"


def interrupt(machine, who, moment, *options, number=signal.SIGINT, times=1):
    """Send the signal when the progress mentions ``moment``; return the exit code."""
    script = sys.executable, "-c", INTERRUPT, int(number), times, moment
    return int(who(*environment(machine), *script, *options).stdout.split()[-1])


def remains(machine):
    own = str(machine.directory)
    processes = machine.root("sh", "-c", "grep -al tidefs[.]deploy /proc/[0-9]*/cmdline; true")
    loops = machine.root("sh", "-c", "cat /sys/block/loop*/loop/backing_file; true")
    return [
        *processes.stdout.split(),
        *(line for line in loops.stdout.splitlines() if own in line),
        *(line for line in machine.root("cat", "/proc/mounts").stdout.splitlines() if own in line),
        *machine.root("find", "home", "tmp", "run", "-mindepth", "1").stdout.splitlines(),
    ]


@pytest.mark.parametrize(
    ("moment", "options"),
    [
        ("starting", ()),
        ("preparing", ()),
        ("fault: ", ("--fault", "pause-client", "--run", "sleep 1000 & sleep 1000")),
        ("fault: ", ("--fault", "power-loss", "--workload", "durability")),
        ("checking the servers", ("--fault", "none", "--workload", "data", "--duration", "1s")),
    ],
)
def test_ctrl_c(machine, moment, options):
    assert interrupt(machine, machine.root, moment, *options, times=2) == Exit.INTERRUPTED
    assert remains(machine) == []
    assert machine.root("pgrep", "sleep", check=False).stdout == ""


def test_kill_9(machine):
    options = "--fault", "partition", "--workload", "counters"
    assert interrupt(machine, machine.user, "fault: ", *options, number=signal.SIGKILL) == -9
    wait_until(lambda: not remains(machine))


def test_an_ordinary_user_is_told_which_faults_need_root(machine):
    line = sys.executable, "-m", "tidefs.deploy", "stress", "--duration", "15s", "--json"
    done = machine.user(*environment(machine), *line, "--workload", "durability,mixed")
    omitted = {one["name"]: one["reason"] for one in json.loads(done.stdout)["omitted"]}
    users = "other users of the workload mixed"
    assert set(omitted) == {"fault disk-full", "fault power-loss", users}
    assert all("root" in reason for reason in omitted.values())
    assert remains(machine) == []
