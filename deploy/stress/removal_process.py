"""The process that removes what a round has created, including its entries in the trash."""

import os
import subprocess
from pathlib import Path

from ..admin.own_commands import command
from . import channel
from .agreement_process import SUBJECT
from .model import Check, Setting, Verdict
from .tree_removal import remove_tree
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
            remove_tree(top)
    except OSError as error:
        detail = f"{error.filename or top}: {error.strerror}; remove {setting.directory} yourself"
        return Check(SUBJECT, REMOVED, Verdict.VIOLATED, 1, detail)
    if mount.mode:
        line = command("trash", "empty", str(top))
        done = subprocess.run(line, stdin=subprocess.DEVNULL, capture_output=True, check=False)
        if done.returncode != 0:
            return Check(SUBJECT, REMOVED, Verdict.VIOLATED, 1, os.fsdecode(done.stderr).strip())
    return Check(SUBJECT, REMOVED, Verdict.PASSED, 1)


if __name__ == "__main__":
    channel.conclude([remove(channel.receive_setting())])
