"""``-o remount``: switch a mount between read-only and writable. The kernel enforces the flag."""

import errno
import os
from collections.abc import Sequence

from ....client.fuse import mountinfo
from ....client.fuse.attach import set_read_only
from ....client.modes import mode_named
from ....client.mount.snapshot_xattr import snapshot_shown
from ....client.mount.status_file import Status, status_of
from ....client.options import OPTIONS, DriverName, parse_options, split_words
from ....fs.attributes import PASSTHROUGH_XATTR
from ....fs.errors import TideError
from ...terminal.console import echo
from ...terminal.exits import Exit, Failure

REMOUNT = "remount"
_SWITCHES = ("ro", "rw")


def remount(mount_point: str, options: Sequence[str], *, check_only: bool = False) -> str:
    """Apply ``ro`` or ``rw`` of the options; returns what was done."""
    point, mount = mountinfo.find(mount_point)
    if mount is None or not mount.is_tidefs:
        raise Failure(Exit.USAGE, f"-o remount: TideFS is not mounted on {point}")
    if os.geteuid() != 0:
        raise Failure(
            Exit.MISSING_PREREQUISITE,
            f"-o remount needs root; otherwise unmount {point} and mount it again",
        )
    present = mountinfo.options_of(mount)
    asked = [option for option in options if option in _SWITCHES]
    read_only = asked[-1] == "ro" if asked else "ro" in present
    if not read_only and "ro" in present:
        _check_may_write(mount)
    # mount(8) repeats the options of /etc/fstab, so another option is no error.
    status = status_of(mount)
    others = [
        option
        for option in options
        if option not in (REMOUNT, *_SWITCHES) and not is_in_effect(option, present, status)
    ]
    if others:
        echo(
            f"tidefs: a remount changes only ro and rw, and ignores {','.join(others)}; to change"
            f" other options, unmount {point} and mount it again"
        )
    if not check_only:
        try:
            set_read_only(mount, read_only=read_only)
        except OSError as error:
            if error.errno == errno.EBUSY:
                raise Failure(
                    Exit.BUSY,
                    f"{point} has files that are open for writing, or deleted and still open: close"
                    f" them first (`fuser -vm {point}` lists the processes)",
                ) from None
            raise Failure(
                Exit.MISSING_PREREQUISITE, f"{point} cannot be remounted: {error.strerror}"
            ) from None
    return f"remounted {point} {'read-only' if read_only else 'writable'}"


def is_in_effect(word: str, present: Sequence[str], status: Status | None) -> bool:
    """Whether a mount has an option, in any spelling, or by default. ``present``: its options in
    the mount table."""
    name, _, text = word.partition("=")
    option = OPTIONS.get(name)
    given = [] if status is None else split_words(status.options)
    if word in (*present, *given):
        return True
    if option is None or status is None or bool(text) != (option.parse is not None):
        return False
    try:
        value = option.constant if option.parse is None else option.parse(text)
        current = parse_options(given)
        current = current._replace(
            mode=mode_named(status.mode) if status.mode else current.mode,
            driver=current.driver or DriverName.KERNEL,
            allow_other="allow_other" in present,
        )
    except TideError:
        return False
    return bool(getattr(current, option.field) == value)


def _check_may_write(mount: mountinfo.Mount) -> None:
    """Failure(USAGE) if the mount cannot be writable: it shows a snapshot, or uses passthrough."""
    if snapshot := snapshot_shown(mount.point):
        raise Failure(
            Exit.USAGE, f"{mount.point} shows the snapshot {snapshot}, which is read-only"
        )
    if _uses_passthrough(mount.point):
        raise Failure(
            Exit.USAGE,
            f"{mount.point} stays read-only: the kernel reads its cached files directly, and would"
            " miss writes. Unmount it, and mount it again without `ro`",
        )


def _uses_passthrough(point: str) -> bool:
    """False if the client does not tell. With passthrough, it refuses each writer itself."""
    try:
        return os.getxattr(point, PASSTHROUGH_XATTR) == b"1"
    except OSError:
        return False
