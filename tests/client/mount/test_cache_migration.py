"""Caches of earlier releases move from ~/.cache to the state directory, whole and exactly once."""

import errno
import itertools
import os
import shutil
from contextlib import suppress
from pathlib import Path

import pytest
from tidefs.client.fuse.mountinfo import TYPE, Mount
from tidefs.client.mount import cache_migration
from tidefs.client.mount.cache_migration import migrate_all, migrate_for
from tidefs.client.wholefile import cache_dir
from tidefs.client.wholefile.cache_dir import all_directories, default_directory, earlier_directory
from tidefs.fs.errors import TideError
from tidefs.fs.process.process import locked

POINT, NAME = "/mnt/work", "%2Fmnt%2Fwork+alone"
FILES = {"lock": b"", "identity": b"cluster", "journal": b"log", "c/1": b"thesis"}


class Killed(BaseException):
    pass


def old_cache(name=NAME, files=FILES, parent=None):
    directory = Path(parent or earlier_directory(), name)
    for path, content in files.items():
        (directory / path).parent.mkdir(parents=True, exist_ok=True)
        (directory / path).write_bytes(content)
    return directory


def files_in(top):
    return {str(one.relative_to(top)): one.read_bytes() for one in top.rglob("*") if one.is_file()}


@pytest.fixture
def two_file_systems(monkeypatch):
    rename = Path.rename

    def within_one(path, new_path):
        if path.is_relative_to(earlier_directory()) != new_path.is_relative_to(earlier_directory()):
            raise OSError(errno.EXDEV, "another file system")
        return rename(path, new_path)

    monkeypatch.setattr(Path, "rename", within_one)
    monkeypatch.setattr(os, "fsync", lambda descriptor: None)  # for speed


@pytest.mark.parametrize(
    ("uid", "home", "sudo_user", "expected"),
    [
        (1000, "/home/ann", "", "/home/ann/.local/state/tidefs"),
        (0, os.path.expanduser("~root"), "", "/var/lib/tidefs/mounts"),
        (0, "", "", "/var/lib/tidefs/mounts"),
        (0, os.path.expanduser("~daemon"), "daemon", "/var/lib/tidefs/mounts"),
        (0, "/home/ann", "", "/home/ann/.local/state/tidefs"),
    ],
)
def test_the_default_directory(monkeypatch, uid, home, sudo_user, expected):
    monkeypatch.delenv("XDG_STATE_HOME")
    monkeypatch.setenv("HOME", home)
    monkeypatch.setenv("SUDO_USER", sudo_user)
    monkeypatch.setattr(os, "geteuid", lambda: uid)
    assert default_directory() == expected


def test_all_unsent_work_is_found_before_and_after_the_move(tmp_path):
    state, earlier = Path(default_directory()), Path(earlier_directory())
    chosen = old_cache(parent=tmp_path)
    old_cache()
    old_cache("+connections/1f", {"aside/lost-1": b"lost"})
    old_cache("", {"%2Fmnt+x.unsent": b"note", "blocks/1": b"a disk cache", "+journals/a": b""})
    (earlier / "+elsewhere").mkdir()
    (earlier / "+elsewhere" / cache_dir.link_name(str(tmp_path))).symlink_to(tmp_path)
    assert all_directories() == [earlier / NAME, chosen, earlier / "+connections/1f"]
    migrate_all()
    assert files_in(earlier).keys() == {"blocks/1", "+journals/a"}
    shutil.rmtree(earlier)
    assert all_directories() == [state / NAME, chosen, state / "+connections/1f"]
    assert files_in(state / NAME) == FILES
    assert (state / "%2Fmnt+x.unsent").read_text() == "note"
    assert state.stat().st_mode & 0o777 == 0o700


def test_what_a_client_uses_stays(monkeypatch):
    cache, record = old_cache(), old_cache("%2Fstrict", {"aside/lost-1": b"lost"})
    monkeypatch.setattr(cache_migration, "mounts", lambda: [Mount("/strict", TYPE, "", "0:1")])
    with locked(str(cache), "mount"):
        migrate_all()
        with pytest.raises(TideError, match="in use by another mount"):
            migrate_for(POINT)
    assert set(all_directories()) == {cache, record}


def test_a_directory_that_cache_dir_has_named_stays():
    cache = old_cache()
    cache_dir.register(str(cache.parent))
    migrate_all()
    assert all_directories() == [cache]


def test_a_cache_never_replaces_another():
    newer = {**FILES, "c/1": b"newer"}
    old_cache()
    old_cache(files=newer, parent=default_directory())
    migrate_for(POINT)
    shutil.rmtree(earlier_directory())
    assert [*map(files_in, all_directories())] == [newer, FILES]


def test_a_copy_retains_holes_and_times(two_file_systems):
    sparse = old_cache() / "c/1"
    with sparse.open("r+b") as file:
        os.pwrite(file.fileno(), b"end", 1 << 22)
        file.truncate(1 << 23)
    content, before = sparse.read_bytes(), sparse.stat()
    migrate_for(POINT)
    copy = Path(default_directory(), NAME, "c/1")
    assert copy.read_bytes() == content
    assert copy.stat().st_mtime_ns == before.st_mtime_ns
    assert copy.stat().st_blocks <= before.st_blocks


def test_a_full_disk_refuses_the_mount_and_loses_nothing(two_file_systems, monkeypatch):
    def full(*_):
        raise OSError(errno.ENOSPC, "no space")

    cache = old_cache()
    monkeypatch.setattr(os, "sendfile", full)
    with pytest.raises(TideError, match=f"no space.*-o cache_dir={cache.parent}"):
        migrate_for(POINT)
    assert files_in(cache) == FILES
    assert not files_in(Path(default_directory()))


@pytest.mark.parametrize("is_used_again", [False, True])
def test_a_kill_at_any_step_leaves_one_whole_cache(two_file_systems, monkeypatch, is_used_again):
    """``is_used_again``: the earlier release mounts before the next migration."""
    for last in itertools.count():
        cache, expected, steps = old_cache(), FILES, itertools.count()

        def killing(call):
            def step(*arguments, **keywords):
                if next(steps) >= last:  # noqa: B023
                    raise Killed
                return call(*arguments, **keywords)

            return step

        with monkeypatch.context() as patch, suppress(Killed):
            for name in ("mkdir", "rename", "sendfile", "fsync", "unlink", "rmdir"):
                patch.setattr(os, name, killing(getattr(os, name)))
            migrate_all()
        if is_used_again and cache.exists():
            old_cache(files=(expected := {**FILES, "journal": b"longer log"}))
        migrate_for(POINT)
        state = Path(default_directory())
        assert files_in(state) == {f"{NAME}/{path}": data for path, data in expected.items()}
        assert not files_in(Path(earlier_directory()))
        shutil.rmtree(state)
        if next(steps) <= last:
            break
    assert last > 20
