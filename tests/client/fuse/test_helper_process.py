"""System calls made by a helper process, or directly if the helper cannot run."""

import errno
import sys

import pytest
from tidefs.client.fuse import helper_process


@pytest.mark.parametrize("program", [sys.executable, "/nowhere/python", "/bin/false"])
def test_the_result_is_the_same_with_and_without_the_helper(monkeypatch, tmp_path, program):
    monkeypatch.setattr(sys, "executable", program)
    helper_process.look(str(tmp_path))
    helper_process.sync(str(tmp_path))
    with pytest.raises(FileNotFoundError):
        helper_process.look(str(tmp_path / "missing"))
    with pytest.raises(OSError, match=str(tmp_path)) as caught:
        helper_process.unmount(str(tmp_path), lazy=False)
    assert caught.value.errno in (errno.EINVAL, errno.EPERM)  # not a mount point, or not root
