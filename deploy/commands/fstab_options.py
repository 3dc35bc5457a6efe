"""Filters out the mount options that are meant for mount(8) and service managers. Pure."""

from collections.abc import Iterable

from ...client.options import OPTIONS, split_words

NOT_OURS = frozenset(
    {
        "defaults",  # the defaults of TideFS apply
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
