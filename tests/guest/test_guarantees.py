"""The guarantees of the modes, for an ordinary user on Debian's kernels."""

import pytest
from tidefs.client.modes import MODES
from tidefs.tests.guest.disks import HOST
from tidefs.tests.guest.machine import python
from tidefs.tests.guest.time_service import same_time
from tidefs.tests.mount.mixed_reads import writer

pytestmark = pytest.mark.timeout(1_200)

SOURCE = f"{HOST}:7000"
LITMUS_TESTS = (
    "read-after-close",
    "already-open",
    "mapped",
    "rename-seen",
    "append",
    "locked-update",
)
COMPARE = """
import pathlib, random, tempfile
from tidefs.deploy.fstest.stress.workloads.reference import comparison
from tidefs.deploy.fstest.stress.workloads.reference.generation import random_program
comparer = comparison.Comparer(pathlib.Path(tempfile.mkdtemp()), None)
view = comparison.MountView("mount", pathlib.Path(tempfile.mkdtemp(dir="/home/ann/m")))
site = comparison.ComparisonSite([view], allocates=ALLOCATES)
for first in range(0, 100, 20):
    programs = [random_program(random.Random(seed), ()) for seed in range(first, first + 20)]
    for found in comparer.compare(site, programs):
        print("; ".join(found.program), found.describe())
comparer.close()
"""


def test_litmus_tests(guest, servers):
    only = " ".join(f"--only {name}" for name in LITMUS_TESTS)
    for mode in MODES:  # the emulated processor cannot serve twenty mounts at once
        guest.ann(f"tidefs semantics {SOURCE} --rounds 1 --modes {mode} {only}")


@pytest.mark.timeout(3_600)
def test_random_programs(guest, servers):
    differences = {}
    with same_time(guest):  # timestamps compare only then: docs/spec/local-disk.md
        for mode in MODES:
            said = guest.ann(f"mkdir -p m; tidefs mount {SOURCE} m --mode {mode}")
            assert ("before Linux 6.6" in said) == (guest.kernel == "6.1")
            compare = COMPARE.replace("ALLOCATES", str(not MODES[mode].session_semantics))
            differences[mode] = guest.ann(f"{python(compare)}; fusermount3 -u m")
    assert differences == dict.fromkeys(MODES, "")


@pytest.mark.parametrize("guest", ["6.1"], indirect=True)
def test_a_read_mixes_no_two_writes(guest, servers):
    guest.ann(f"mkdir m; tidefs mount {SOURCE} m")
    path = servers.mount() / "file"
    code = "from tidefs.tests.mount.mixed_reads import *; print(count_mixed('m/file', 1_000))"
    with writer(path):
        path.chmod(0o666)
        assert guest.ann(python(code)) == "0\n"
