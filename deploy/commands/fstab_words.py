"""Mount options that are meant for mount(8) and service managers, not for the file system. Pure."""

from collections.abc import Iterable

from ...client.options import OPTIONS, split_words

NOT_OURS = frozenset(
    {
        "defaults",  # our defaults
        "auto", "noauto", "nofail", "_netdev", "_rnetdev",  # when it is mounted
        # who may mount it
        "user", "nouser", "users", "nousers", "owner", "noowner", "group", "nogroup",
        "async", "dirsync",  # names are durable when the call returns, and bytes after fsync
        "silent", "loud", "mand", "nomand", "iversion", "noiversion", "lazytime", "nolazytime",
    }
)  # fmt: skip
PREFIXES = ("x-", "X-", "comment=", "user=", "helper=", "uhelper=")

REFUSED = {
    "sync": "use mode=uncached: then each write is on the servers when the call returns",
    "bind": "mount --bind needs no helper",
}
"""Options that would promise something that TideFS does not do."""


def own_options(texts: Iterable[str], *, sloppy: bool = False) -> tuple[list[str], dict[str, str]]:
    """The options for TideFS, and the options that must be refused with the reason.

    ``sloppy``: ignore unknown options.
    """
    words = split_words(texts)
    refused = {word: REFUSED[word] for word in words if word in REFUSED}
    kept = [
        word
        for word in words
        if word not in NOT_OURS and word not in refused and not word.startswith(PREFIXES)
    ]
    if any(word.startswith("snapshot=") for word in kept):
        kept = [word for word in kept if word != "rw"]  # mount(8) adds it unless it was told "ro"
    if sloppy:
        kept = [word for word in kept if word.partition("=")[0] in (*OPTIONS, "remount")]
    return kept, refused
