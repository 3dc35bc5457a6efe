"""The ``-o`` options of a mount, from text. Does no I/O."""

import posixpath
import re
import shlex
from collections.abc import Callable, Iterable
from enum import StrEnum
from itertools import combinations
from typing import Any, NamedTuple

from ..fs.errors import Code, TideError
from ..fs.limits import (
    DIRTY_MAX_BYTES,
    DISK_CACHE_BYTES,
    DISK_CACHE_MIN_BYTES,
    KERNEL_READ_AHEAD_BYTES,
    SOFT_TIMEOUT_MS,
)
from ..fs.metrics.address import MetricsAddress, parse_metrics_address
from ..fs.process.quantities import format_size, parse_duration, parse_size
from .modes import DEFAULT_MODE, Mode, canonical_name, mode_named

OFFLINE_AFTER_MS = 3_000
"""At start-up, a mount that can work offline waits this long for the servers."""


class DriverName(StrEnum):
    """The implementation of the FUSE protocol: built in, or libfuse through pyfuse3."""

    KERNEL = "kernel"
    PYFUSE3 = "pyfuse3"


class AccessTimes(StrEnum):
    """When a read updates the atime of a file; the values are the options of mount(8)."""

    NEVER = "noatime"
    RELATIVE = "relatime"
    ALWAYS = "strictatime"


class AppendTime(StrEnum):
    """When mode ``afs`` publishes an append: promptly, merged with the appends of other mounts, or
    at the close, like any other write."""

    PROMPT = "prompt"
    CLOSE = "close"


class MountOptions(NamedTuple):
    """The options of one mount."""

    mode: Mode = mode_named(DEFAULT_MODE)
    is_mode_asked: bool = False
    """Whether the user chose the mode. Otherwise the mode of the volume takes precedence."""
    volume: str = ""
    """The volume to mount; empty: the whole file system."""
    path: str = ""
    """The directory to mount, from the root of the volume or of all that this machine may use."""
    snapshot: str = ""
    """PATH@NAME of the snapshot to mount; empty: the live files."""
    timeout_ms: int | None = None
    """The timeout of a request on a soft mount; None: a hard mount, without a timeout."""
    cache_bytes: int | None = None
    """The size of the data cache in memory, or of the file cache; None: the mode's default."""
    cache_directory: str | None = None
    """The parent directory of the file cache; None: the user's state directory."""
    fsync_publishes: bool = True
    """Whether fsync(2) publishes a file, in the modes that publish on close."""
    read_ahead_bytes: int = KERNEL_READ_AHEAD_BYTES
    """How far the kernel reads ahead. Only root can set it."""
    read_only: bool = False
    allow_other: bool | None = None
    """Whether other users may use the mount; None: if root mounts it."""
    driver: DriverName | None = None
    """None: the built-in driver."""
    suid: bool = False
    """Whether set-user-ID bits and file capabilities take effect. Only root can set it."""
    devices: bool = False
    """Whether device files can be opened. Only root can set it."""
    programs: bool = True
    """Whether programs on the mount can be executed."""
    access_times: AccessTimes = AccessTimes.RELATIVE
    directory_access_times: bool = True
    write_back: bool = True
    """Whether changes under a write lease are buffered and written back later."""
    """Whether the kernel reads the file cache directly although the mount is writable."""
    symbolic_links: bool = True
    """Whether the kernel follows symbolic links on the mount. Only root can clear it."""
    context: str = ""
    """This field and the next three are the SELinux labels of mount(8). Only root can set them."""
    fscontext: str = ""
    defcontext: str = ""
    rootcontext: str = ""
    on_conflict: tuple[str, ...] = ()
    """Mode coda: the program to run for conflicts, with its first arguments."""
    metrics: MetricsAddress | None = None
    """The address of the HTTP endpoint for Prometheus."""
    access_log: str = ""
    """The file that gets one line for each request of the kernel; empty: none."""
    inotify: tuple[str, ...] | None = ()
    """The subtrees that always count as watched; None: changes from other machines raise no
    events."""
    disk_cache: str = ""
    """The directory of the disk cache; empty: none."""
    disk_cache_bytes: int = DISK_CACHE_BYTES
    append_time: AppendTime = AppendTime.PROMPT

    @property
    def subtree(self) -> str:
        """What is mounted, as a key. The name of a volume has no slash."""
        return self.volume + self.path


class SnapshotName(NamedTuple):
    """A directory, from the root of the file system, and the name of one of its snapshots."""

    path: str
    name: str


def snapshot_names(text: str) -> list[SnapshotName]:
    """All ways to read PATH@NAME, shortest path first: both parts may contain ``@``."""
    splits = (SnapshotName(text[:at], text[at + 1 :]) for at in range(len(text)) if text[at] == "@")
    return [
        split
        for split in splits
        if split.path and "/" not in split.name and split.name not in ("", ".", "..")
    ]


_FSYNCS = {"local": False, "publish": True}


class _Option(NamedTuple):
    """One option: it sets ``field`` to the parsed value, or to ``constant`` if ``parse`` is
    None."""

    field: str
    parse: Callable[[str], Any] | None
    constant: Any
    help: str


def _at_least(smallest_bytes: int) -> Callable[[str], int]:
    def parse(text: str) -> int:
        size_bytes = parse_size(text)
        if size_bytes < smallest_bytes:
            raise TideError(Code.INVALID, f"{text!r} is less than {format_size(smallest_bytes)}")
        return size_bytes

    return parse


parse_disk_cache_size = _at_least(DISK_CACHE_MIN_BYTES)


def _subdirectory(text: str) -> str:
    if not text.isprintable():
        raise TideError(Code.INVALID, f"{text!r} is not printable text: rename the directory")
    return posixpath.normpath("/" + text.lstrip("/")).rstrip("/")


def _positive_duration(text: str) -> int:
    duration_ms = parse_duration(text)
    if not duration_ms:
        raise TideError(Code.INVALID, f"{text!r} must be longer than 0")
    return duration_ms


def _absolute(text: str) -> str:
    if not text.startswith("/"):
        raise TideError(Code.INVALID, "give an absolute path")
    return text


def _path(text: str) -> str:
    """Enclosing double quotes only protect the commas of a path."""
    path = text[1:-1] if re.fullmatch(r'"[^"]*"', text) else text
    if not path:
        raise TideError(Code.INVALID, "name a file")
    return path


def _snapshot(text: str) -> str:
    if not snapshot_names(text):
        raise TideError(Code.INVALID, "write PATH@NAME, such as /work@monday or /@monday")
    if ".." in snapshot_names(text)[0].path.split("/"):
        raise TideError(Code.INVALID, "write PATH from the root of the file system, without ..")
    return text


def _command(text: str) -> tuple[str, ...]:
    """Split a command as a shell would. Enclosing double quotes only protect its commas."""
    try:
        words = shlex.split(text[1:-1] if re.fullmatch(r'"[^"]*"', text) else text)
    except ValueError as error:
        raise TideError(Code.INVALID, f"the command cannot be split into words: {error}") from None
    if not words or not words[0] or words[0].startswith("-"):
        raise TideError(Code.INVALID, "name a program")
    if "/" in words[0]:
        _absolute(words[0])
    return tuple(words)


def _fsync_named(text: str) -> bool:
    if text not in _FSYNCS:
        raise TideError(Code.INVALID, f"the values are {', '.join(_FSYNCS)}")
    return _FSYNCS[text]


def _append_time(text: str) -> AppendTime:
    try:
        return AppendTime(text)
    except ValueError:
        raise TideError(Code.INVALID, f"the values are {', '.join(AppendTime)}") from None


def _on_or_off(text: str) -> bool:
    if text not in ("on", "off"):
        raise TideError(Code.INVALID, "the values are on, off")
    return text == "on"


def _inotify(text: str) -> tuple[str, ...] | None:
    if text in ("on", "off"):
        return () if text == "on" else None
    paths = tuple(_path(text).split(":"))
    if not all(path.startswith("/") and not {".", ".."} & {*path.split("/")} for path in paths):
        raise TideError(
            Code.INVALID, "write on, off, or paths from the root of the mount, such as /src:/docs"
        )
    return paths


def _driver_named(text: str) -> DriverName:
    try:
        return DriverName(text)
    except ValueError:
        raise TideError(
            Code.INVALID, f"there is no such driver; the drivers are {', '.join(DriverName)}"
        ) from None


LABELS = ("context", "fscontext", "defcontext", "rootcontext")

OPTIONS: dict[str, _Option] = {
    "mode": _Option(
        "mode",
        mode_named,
        None,
        "strict (sequential), nfs (close-to-open), afs (session), coda or uncached; same as --mode",
    ),
    "volume": _Option("volume", str, None, "mount only the volume with this name"),
    "path": _Option("path", _subdirectory, None, "mount only this directory; same as --path"),
    "snapshot": _Option(
        "snapshot", _snapshot, None, "mount the snapshot PATH@NAME, read-only; same as --snapshot"
    ),
    "hard": _Option(
        "timeout_ms", None, None, "wait for unreachable servers without a timeout (default)"
    ),
    "soft": _Option(
        "timeout_ms",
        None,
        SOFT_TIMEOUT_MS,
        "fail a call with ETIMEDOUT once it has waited timeout=VALUE for servers",
    ),
    "timeout": _Option(
        "timeout_ms", _positive_duration, None, "timeout of a soft mount, such as 30s (default 60s)"
    ),
    "cache": _Option(
        "cache_bytes",
        _at_least(DIRTY_MAX_BYTES),
        None,
        "size of the data cache, at least 64MiB; on disk in modes afs and coda",
    ),
    "cache_dir": _Option(
        "cache_directory",
        _absolute,
        None,
        "a directory on a local disk for lost changes, and for the file cache of afs and coda",
    ),
    "disk_cache": _Option(
        "disk_cache",
        lambda text: _absolute(_path(text)),
        None,
        "a directory on a local disk that caches read data across mounts; default: none",
    ),
    "disk_cache_size": _Option(
        "disk_cache_bytes",
        parse_disk_cache_size,
        None,
        "size of the disk cache, at least 64MiB (default 8GiB)",
    ),
    "fsync": _Option(
        "fsync_publishes",
        _fsync_named,
        None,
        "afs, coda: publish (default) syncs to the servers; local only to the local disk",
    ),
    "append": _Option(
        "append_time",
        _append_time,
        None,
        "afs: prompt (default) merges appends at once; close treats them as ordinary writes",
    ),
    "on_conflict": _Option(
        "on_conflict",
        _command,
        None,
        "a command to run on conflicts, merges, lost changes and pauses, given their paths",
    ),
    "read_ahead": _Option(
        "read_ahead_bytes", _at_least(0), None, "read-ahead of the kernel, such as 4MiB (root only)"
    ),
    "writeback": _Option(
        "write_back",
        _on_or_off,
        None,
        "on (default): batch changes under write leases; off: send each change at once",
    ),
    "metrics": _Option(
        "metrics",
        parse_metrics_address,
        None,
        "serve metrics over HTTP at HOST:PORT, or at PORT on 127.0.0.1",
    ),
    "access_log": _Option(
        "access_log", _path, None, "append one line for each operation, with its latency, to a file"
    ),
    "inotify": _Option(
        "inotify",
        _inotify,
        None,
        "events for remote changes: on (default), off, or /DIR[:/DIR] to always raise them",
    ),
    "ro": _Option("read_only", None, True, "mount read-only"),
    "rw": _Option("read_only", None, False, "mount read-write (default)"),
    "allow_other": _Option(
        "allow_other", None, True, "allow all users to access the mount (default for root)"
    ),
    "allow_self": _Option(
        "allow_other", None, False, "allow only the user who mounts to access the mount"
    ),
    "driver": _Option(
        "driver",
        _driver_named,
        None,
        "FUSE driver: kernel (built in; the default) or pyfuse3",
    ),
    "nosuid": _Option(
        "suid", None, False, "ignore set-user-ID bits and file capabilities (default)"
    ),
    "suid": _Option(
        "suid", None, True, "honour set-user-ID bits and file capabilities (root only)"
    ),
    "nodev": _Option("devices", None, False, "refuse to open device files (default)"),
    "dev": _Option("devices", None, True, "allow device files to be opened (root only)"),
    "allow_suid": _Option(
        "suid", None, True, "same as suid; for mount(8) and /etc/fstab, which drop suid"
    ),
    "allow_dev": _Option(
        "devices", None, True, "same as dev; for mount(8) and /etc/fstab, which drop dev"
    ),
    "exec": _Option("programs", None, True, "allow programs to be executed (default)"),
    "noexec": _Option("programs", None, False, "refuse to execute programs"),
    "relatime": _Option(
        "access_times",
        None,
        AccessTimes.RELATIVE,
        "update atime if it is before mtime or ctime, or over a day old (default)",
    ),
    "atime": _Option("access_times", None, AccessTimes.RELATIVE, "same as relatime"),
    "noatime": _Option("access_times", None, AccessTimes.NEVER, "never update atime on reads"),
    "strictatime": _Option("access_times", None, AccessTimes.ALWAYS, "update atime on every read"),
    "diratime": _Option(
        "directory_access_times",
        None,
        True,
        "update the atime of directories by the same rule as for files (default)",
    ),
    "nodiratime": _Option(
        "directory_access_times", None, False, "never update the atime of directories"
    ),
    "symfollow": _Option("symbolic_links", None, True, "follow symbolic links (default)"),
    "nosymfollow": _Option(
        "symbolic_links", None, False, "do not follow symbolic links (root only)"
    ),
    **{
        word: _Option(word, str, None, "SELinux label, see mount(8) (root only)") for word in LABELS
    },
}

_TOGETHER = {"soft", "timeout"}
"""These options set the same field, and can be combined; ``timeout`` takes precedence."""

_NOT_WITH_SNAPSHOT = {
    "path": "the snapshot names its directory",
    "mode": "a snapshot never changes, so it has no consistency mode",
    "inotify": "a snapshot never changes",
    "cache_dir": "a snapshot has no file cache; use disk_cache",
    **dict.fromkeys(
        ("rw", "fsync", "append", "writeback", "on_conflict"), "a snapshot is read-only"
    ),
}


def split_words(texts: Iterable[str]) -> list[str]:
    """Split options at commas, except within double quotes, as mount(8) does. The option ``mode``
    gets the canonical name."""
    words = (word for text in texts for word in re.findall(r'(?:"[^"]*"|[^,])+', text))
    return [_canonical(word.strip()) for word in words if word.strip()]


def _canonical(word: str) -> str:
    name, equals, value = word.partition("=")
    return name + equals + canonical_name(value) if name == "mode" else word


def parse_options(
    texts: Iterable[str], *, mode: str | None = None, snapshot: str | None = None
) -> MountOptions:
    """``texts`` are comma-separated options, as after ``-o``. ``mode`` and ``snapshot`` are the
    options ``--mode`` and ``--snapshot``.

    INVALID names the wrong option, the reason, and the valid choices.
    """
    words = split_words(texts)
    given: dict[str, str] = {} if mode is None else {"mode": canonical_name(mode)}
    if snapshot is not None:
        given["snapshot"] = snapshot
    for word in words:
        name, _, value = word.partition("=")
        if name in ("snapshot", "path") and value.startswith('"') and value.endswith('"'):
            value = value[1:-1]
        option = OPTIONS.get(name)
        if option is None:
            raise TideError(
                Code.INVALID,
                f"-o {word}: there is no such option; the options are {', '.join(OPTIONS)}",
            )
        if bool(value) != (option.parse is not None):
            form = f"{name}=VALUE" if option.parse is not None else name
            raise TideError(Code.INVALID, f"-o {word}: write {form} ({option.help})")
        if given.get(name, value) != value:
            raise TideError(Code.INVALID, f"-o {word}: {name} was also given as {given[name]!r}")
        given[name] = value
    _check_combination(given)
    # "timeout" follows "soft" in the table, and therefore takes precedence.
    fields: dict[str, Any] = {}
    for name, option in OPTIONS.items():
        if name in given:
            fields[option.field] = _value(name, option, given[name])
    options = MountOptions(**fields, is_mode_asked="mode" in given)
    return _for_snapshot(options, given) if options.snapshot else options


def given_fields(texts: Iterable[str]) -> frozenset[str]:
    """The fields of ``MountOptions`` that these valid options set."""
    return frozenset(OPTIONS[word.partition("=")[0]].field for word in split_words(texts))


def _check_combination(given: dict[str, str]) -> None:
    for option, other in combinations(given, 2):
        if _contradict(option, other):
            raise TideError(Code.INVALID, f"-o {option},{other}: one excludes the other")
    if "timeout" in given and "soft" not in given:
        raise TideError(Code.INVALID, "-o timeout: only soft mounts have a timeout; add soft")
    if "disk_cache_size" in given and "disk_cache" not in given:
        raise TideError(Code.INVALID, "-o disk_cache_size: add disk_cache=DIRECTORY")
    # Without a named mode, volumes and directories choose theirs. The offline merge of mode coda
    # relies on appends, and the other modes have no session semantics.
    if given.get("append") == AppendTime.CLOSE and given.get("mode") != "afs":
        raise TideError(
            Code.INVALID,
            "-o append=close: only mode afs can delay appends until the close; mount with"
            " --mode afs, or omit the option",
        )
    if "access_log" in given and given.get("driver") == DriverName.PYFUSE3:
        raise TideError(
            Code.INVALID, "-o access_log: needs the built-in driver; omit driver=pyfuse3"
        )


def _for_snapshot(options: MountOptions, given: Iterable[str]) -> MountOptions:
    for name in given:
        if reason := _NOT_WITH_SNAPSHOT.get(name):
            raise TideError(Code.INVALID, f"{name} cannot be combined with snapshot: {reason}")
    if options.driver is DriverName.PYFUSE3:
        raise TideError(Code.INVALID, "driver=pyfuse3 cannot mount a snapshot: omit that option")
    return options._replace(read_only=True)


def _contradict(option: str, other: str) -> bool:
    first = OPTIONS[option]
    second = OPTIONS[other]
    if first.field != second.field or {option, other} == _TOGETHER:
        return False
    return bool(first.parse or second.parse) or first.constant != second.constant


def _value(name: str, option: _Option, text: str) -> Any:
    if option.parse is None:
        return option.constant
    try:
        return option.parse(text)
    except TideError as error:
        raise error.copy(f"-o {name}={text}: {error.detail}") from None


def help_text() -> str:
    """The help text of all options, one line each."""
    forms = {
        name: name if option.parse is None else f"{name}=VALUE" for name, option in OPTIONS.items()
    }
    width = max(map(len, forms.values()))
    return "\n".join(f"{forms[name]:<{width}}  {OPTIONS[name].help}" for name in OPTIONS)
