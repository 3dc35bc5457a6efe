"""Handles the mount options that are meant for mount(8) and service managers. Does no I/O."""

import math
from collections.abc import Iterable
from contextlib import suppress

from ....client.options import OPTIONS, split_words
from ....fs.errors import TideError
from ....fs.process.quantities import parse_duration
from ...terminal.exits import Exit, Failure

IMPLIED = frozenset({"defaults", "default_permissions", "intr", "seclabel"})
"""These are always in effect. Under SELinux, the kernel decides on ``seclabel``."""

NOT_OURS = IMPLIED | frozenset(
    {
        "auto", "noauto", "nofail", "_netdev", "_rnetdev",  # when to mount
        # which users may mount
        "user", "nouser", "users", "nousers", "owner", "noowner", "group", "nogroup",
        "async", "dirsync",  # entries are durable when the call returns, data after fsync
        "silent", "loud", "mand", "nomand", "iversion", "noiversion", "lazytime", "nolazytime",
    }
)  # fmt: skip
PREFIXES = ("x-", "X-", "comment=", "user=", "helper=", "uhelper=")

REFUSED = {
    "sync": "use mode=uncached: then each write is on the servers when the call returns",
    "bind": "mount --bind needs no helper",
}
"""Options that imply behaviour that TideFS does not provide, with the remedy for each."""


def own_options(texts: Iterable[str], *, sloppy: bool = False) -> tuple[list[str], dict[str, str]]:
    """Return the options for TideFS, and the refused options with their remedies.

    ``sloppy``: ignore unknown options.
    """
    options = split_words(texts)
    refused = {option: REFUSED[option] for option in options if option in REFUSED}
    kept = [
        option
        for option in options
        if option not in NOT_OURS and option not in refused and not option.startswith(PREFIXES)
    ]
    if any(option.startswith("snapshot=") for option in kept):
        kept = [
            option for option in kept if option != "rw"
        ]  # mount(8) adds "rw" unless "ro" is given
    if sloppy:
        kept = [option for option in kept if option.partition("=")[0] in (*OPTIONS, "remount")]
    return kept, refused


def without_implied(options: Iterable[str], uid: int, gid: int) -> list[str]:
    """Omit the options that every mount by this user has. Failure(USAGE) for another owner."""
    owner = {"user_id": uid, "group_id": gid}
    kept = []
    for option in options:
        name, _, value = option.partition("=")
        if name not in owner:
            kept += [] if option in IMPLIED else [option]
        elif value != str(owner[name]):
            raise Failure(
                Exit.USAGE,
                f"-o {option}: a mount belongs to the user who makes it, here"
                f" {name}={owner[name]}; omit the option, or mount as that user",
            )
    return kept


def retry_time_ms(texts: Iterable[str], cgroups: str) -> float:
    """How long to retry while the servers are unreachable. ``cgroups``: /proc/self/cgroup.

    In a mount unit, systemd enforces the timeout, which the helper cannot know: mount(8) passes on
    no ``x-`` option (MNT_NOHLPS in libmount). Another caller may pass it.
    """
    if any(line.endswith(".mount") for line in cgroups.splitlines()):
        return math.inf
    for option in reversed(split_words(texts)):
        name, _, value = option.partition("=")
        if name == "x-systemd.mount-timeout":
            if value in ("0", "infinity"):
                return math.inf
            with suppress(TideError):
                return parse_duration(value + "s" * value.isdecimal())
    return 0
