"""What a run does with tests whose needs the machine does not meet."""

import os
import subprocess
import sys

import pytest
from tidefs.tests.capabilities import REQUIRE_ALL

SOURCE = """
import pytest, shutil
from tidefs.deploy.machine import probes
from tidefs.tests.capabilities import require

probes.FUSE_DEVICE = "/nonexistent"
shutil.which = lambda name, **_: None

@pytest.mark.mount
@pytest.mark.parametrize("case", range(2))
def test_mount(case): assert 0

@pytest.fixture
def module():
    require(modules=["no_such_module"])

def test_fixture(module): assert 0

@pytest.mark.requires(programs=["setfacl"])
def test_program(): assert 0

@pytest.mark.requires(modules=["json"])
def test_satisfied(): pass

@pytest.mark.skip(reason="another kernel")
def test_not_applicable(): assert 0
"""


def run(directory, *options, **variables):
    (directory / "test_it.py").write_text(SOURCE)
    (directory / "pytest.ini").write_text("[pytest]\ntimeout = 100\nmarkers = mount\n  requires")
    inherited = {name: value for name, value in os.environ.items() if name != REQUIRE_ALL}
    return subprocess.run(
        [sys.executable, "-m", "pytest", "-q", "-p", "tidefs.tests.conftest", *options],
        cwd=directory,
        env=inherited | {"TMPDIR": str(directory), **variables},
        capture_output=True,
        text=True,
        check=False,
    )


def test_a_run_ends_with_what_it_has_skipped_and_the_remedies(tmp_path):
    done = run(tmp_path, "--numprocesses=1", CI="true")
    assert done.returncode == 0, done.stdout
    summary = done.stdout.partition(" skipped tests ")[2]
    assert "2  /nonexistent cannot be opened (No such file or directory)" in summary
    assert "to enable: load the kernel module" in summary
    assert "1  Python has no module no_such_module" in summary
    assert "1  setfacl is not in PATH\n       to enable: install Debian's acl" in summary
    assert "1  not applicable" in summary
    assert "1 passed, 5 skipped" in summary


def test_a_run_that_requires_all_fails_instead(tmp_path):
    done = run(tmp_path, **{REQUIRE_ALL: "1"})
    assert done.returncode == pytest.ExitCode.TESTS_FAILED
    assert "1 passed, 1 skipped, 4 errors" in done.stdout
    assert "modprobe fuse" in done.stdout
