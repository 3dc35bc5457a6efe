"""The process that removes what a round has created, including its entries in the trash."""

import os
import shutil
import stat
import subprocess
from pathlib import Path

from ..admin.own_commands import command
from . import channel
from .agreement_process import SUBJECT
from .model import Check, Setting, Verdict
from .workloads.catalogue import load

REMOVED = "the files of the test can be removed"


def remove(setting: Setting) -> Check:
    """Remove the directory of the round through the first mount."""
    mount = setting.mounts[0]
    top = Path(mount.point, setting.directory)
    try:
        for name in setting.plan.workloads:
            load(name).clean(setting)
        if os.path.lexists(top):
            _remove_tree(top)
    except OSError as error:
        detail = f"{error.filename or top}: {error.strerror}; remove {setting.directory} yourself"
        return Check(SUBJECT, REMOVED, Verdict.VIOLATED, 1, detail)
    if mount.mode:
        line = command("trash", "empty", "--yes", str(top))
        done = subprocess.run(line, stdin=subprocess.DEVNULL, capture_output=True, check=False)
        if done.returncode != 0:
            return Check(SUBJECT, REMOVED, Verdict.VIOLATED, 1, os.fsdecode(done.stderr).strip())
    return Check(SUBJECT, REMOVED, Verdict.PASSED, 1)


def _remove_tree(top: Path) -> None:
    try:
        shutil.rmtree(top)
    except PermissionError:  # a program has left a directory without write permission
        for directory, names, _ in os.walk(top):
            for path in (Path(directory, name) for name in names):
                if not path.is_symlink():
                    path.chmod(stat.S_IRWXU)
        shutil.rmtree(top)


if __name__ == "__main__":
    channel.conclude([remove(channel.receive_setting())])
