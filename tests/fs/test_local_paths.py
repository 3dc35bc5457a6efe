"""A path that cannot be examined is not reported as missing."""

import errno
import os

import pytest
from tidefs.fs import local_paths
from tidefs.fs.errors import TideError
from tidefs.fs.ports.disk_real import RealDisk

NOBODY = 65534


@pytest.fixture
def unreadable(tmp_path):
    """A file in a directory that the test may not search."""
    (tmp_path / "closed").mkdir()
    (tmp_path / "closed/file").touch()
    (tmp_path / "closed").chmod(0)
    user = os.geteuid()
    os.seteuid(user or NOBODY)
    yield tmp_path / "closed/file"
    os.seteuid(user)
    (tmp_path / "closed").chmod(0o700)


@pytest.mark.parametrize("query", ["exists", "is_directory", "is_file", "is_symlink"])
def test_a_denied_permission_is_an_error(unreadable, query):
    with pytest.raises(PermissionError):
        getattr(local_paths, query)(unreadable)


def test_the_caller_can_choose_the_safe_answer(unreadable):
    assert local_paths.exists(unreadable, if_unknown=True)
    assert not local_paths.exists(unreadable, if_unknown=False)


def test_a_disk_reports_a_denied_permission(unreadable):
    with pytest.raises(TideError) as failed:
        RealDisk("/").exists(str(unreadable).lstrip("/"))
    assert failed.value.errno == errno.EACCES


def test_missing_paths_and_links(tmp_path):
    (tmp_path / "file").touch()
    (tmp_path / "loop").symlink_to("loop")
    for name in ("missing", "file/below", "loop", "a\0b"):
        assert not local_paths.exists(tmp_path / name, if_unknown=True)
    assert local_paths.exists(tmp_path / "loop", follow_symlinks=False)
    assert local_paths.is_symlink(tmp_path / "loop")
    assert [local_paths.is_file(path) for path in (tmp_path / "file", tmp_path)] == [True, False]
    assert local_paths.is_directory(tmp_path)
