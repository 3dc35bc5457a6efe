"""The process that removes what a round has created, including its entries in the trash."""

import os
from pathlib import Path

from ...fs.errors import TideError
from ...fs.limits import TRASH_MS
from ...fs.messages.snapshots import SetTrash
from ..admin import trash
from ..admin.session import in_session
from ..admin.target import Target
from ..exits import Failure
from . import channel
from .agreement_process import SUBJECT
from .model import Check, Setting, Verdict
from .tree_removal import remove_tree
from .workloads.catalogue import load

REMOVED = "the files of the test can be removed"
ALL_VOLUMES = 0


def remove(setting: Setting) -> Check:
    """Remove the directory of the round through the first mount."""
    top = Path(setting.mounts[0].point, setting.directory)
    try:
        if setting.plan.is_temporary:  # the leader purges a whole trash much faster than a mount
            _set_retention(setting, 0)
        for name in setting.plan.workloads:
            load(name).clean(setting)
        if os.path.lexists(top):
            remove_tree(top)
        if setting.plan.is_temporary:
            trash.sync_directory(top.parent)
            _set_retention(setting, TRASH_MS // 1000)
        elif setting.source:
            trash.purge(trash.search(top, _ignore), _ignore)
    except OSError as error:
        return _failed(setting, f"{error.filename or top}: {error.strerror}")
    except (TideError, Failure) as error:
        return _failed(setting, str(error))
    return Check(SUBJECT, REMOVED, Verdict.PASSED, 1)


def _set_retention(setting: Setting, seconds: int) -> None:
    request = SetTrash(ALL_VOLUMES, seconds)
    in_session(Target(setting.source), lambda session: session.call(request))


def _ignore(count: int) -> None:
    """Show no progress."""


def _failed(setting: Setting, reason: str) -> Check:
    advice = "" if setting.plan.is_temporary else f"; remove {setting.directory} yourself"
    return Check(SUBJECT, REMOVED, Verdict.VIOLATED, 1, reason + advice)


if __name__ == "__main__":
    channel.conclude([remove(channel.receive_setting())])
