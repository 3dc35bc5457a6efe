"""Unsent work is kept out of ~/.cache, and a mount may cover the home directory."""

import os
import shutil
import signal

import pytest
from tidefs.client.wholefile.cache_dir import default_directory, earlier_directory
from tidefs.tests.waiting import wait_until

pytestmark = pytest.mark.mount


@pytest.fixture
def home(stage, monkeypatch):
    for name in ("CACHE", "CONFIG", "STATE"):
        monkeypatch.delenv(f"XDG_{name}_HOME", raising=False)
    (stage / "home").mkdir()
    monkeypatch.setenv("HOME", str(stage / "home"))
    return stage / "home"


def test_offline_work_on_the_home_directory_outlives_its_cache_directory(embedded, home, stage):
    def mount(*options):
        embedded.call("mount", "--mode=coda", *options, embedded.directory, home)

    mount()
    try:
        assert os.listdir(home) == []
        embedded.call("disconnect", home)
        (home / "thesis").write_text("a week of work")
        mount("--takeover")
        embedded.call("salvage", home, stage / "rescued")
        assert (stage / "rescued/files/thesis").read_text() == "a week of work"
        assert f"{home}/.local/state/tidefs/" in embedded.call("salvage").stdout
        embedded.call("umount", home, check=False)

        os.renames(default_directory(), earlier_directory())  # where release 0.7 has left it
        mount()
        embedded.call("umount", home, check=False)
        shutil.rmtree(home / ".cache")

        mount()
        embedded.call("reconnect", home)
        assert os.listdir(home) == ["thesis"]
    finally:
        embedded.call("umount", home, check=False)
    assert (embedded.mount("other") / "thesis").read_text() == "a week of work"


@pytest.mark.ci
def test_salvage_says_that_a_dead_mount_hides_unsent_work(embedded, home):
    embedded.call("mount", embedded.directory, home)
    try:
        os.kill(embedded.client_pid(home), signal.SIGKILL)
        wait_until(lambda: not os.path.isdir(home))
        for arguments in ((), (home,)):
            assert "tidefs umount" in embedded.call("salvage", *arguments, check=False).stderr
    finally:
        embedded.call("umount", home, check=False)
    assert embedded.call("salvage").stdout
