"""The ``-o`` options of a mount, from text. Pure."""

import re
import shlex
from collections.abc import Callable, Iterable
from enum import StrEnum
from itertools import combinations
from typing import Any, NamedTuple

from ..fs.errors import Code, TideError
from ..fs.limits import (
    DIRTY_MAX_BYTES,
    KERNEL_READ_AHEAD_BYTES,
    SOFT_TIMEOUT_MS,
)
from ..fs.metrics.address import MetricsAddress, parse_metrics_address
from ..fs.process.quantities import format_size, parse_duration, parse_size
from .modes import DEFAULT_MODE, Mode, mode_named


class DriverName(StrEnum):
    """What speaks with the kernel: our own code, or libfuse through pyfuse3."""

    KERNEL = "kernel"
    PYFUSE3 = "pyfuse3"


class AccessTimes(StrEnum):
    """When reading changes a file's atime: mount(8)'s words."""

    NEVER = "noatime"
    RELATIVE = "relatime"
    ALWAYS = "strictatime"


class MountOptions(NamedTuple):
    """What a user may choose for one mount."""

    mode: Mode = mode_named(DEFAULT_MODE)
    is_mode_asked: bool = False
    """Else the volume may have another one."""
    volume: str = ""
    """Which one to mount; empty: all of the tree."""
    snapshot: str = ""
    """PATH@NAME of the snapshot to mount; empty: the live files."""
    timeout_ms: int | None = None
    """How long a request may take on a soft mount; None: hard, it waits for ever."""
    cache_bytes: int | None = None
    """Of memory, or in some modes of this machine's disk; None: as much as is usual there."""
    cache_directory: str | None = None
    """Where a mode keeps files that does so on disk; None: with the user's other caches."""
    fsync_publishes: bool = False
    """Where closing a file publishes it: whether fsync(2) does so too."""
    read_ahead_bytes: int = KERNEL_READ_AHEAD_BYTES
    """How far the kernel reads ahead. Only root can set it."""
    read_only: bool = False
    allow_other: bool | None = None
    """Whether other users may use the mount; None: if root mounts it."""
    driver: DriverName | None = None
    """None: the first that works, in the order of DriverName."""
    suid: bool = False
    """Whether set-user-id programs and file capabilities give rights. Only root may ask for it."""
    devices: bool = False
    """Whether device files open devices. Only root may ask for it."""
    programs: bool = True
    """Whether programs may be started from it."""
    access_times: AccessTimes = AccessTimes.RELATIVE
    directory_access_times: bool = True
    write_back: bool = True
    """Whether a mode with promises may make changes here first, and tell the servers soon after."""
    symbolic_links: bool = True
    """Whether the kernel follows symbolic links on it. Only root may ask for something else."""
    context: str = ""
    """SELinux labels, as mount(8) has them. Only root may ask for them."""
    fscontext: str = ""
    defcontext: str = ""
    rootcontext: str = ""
    on_conflict: tuple[str, ...] = ()
    """Mode coda: the program to run for conflicts, with its first arguments."""
    metrics: MetricsAddress | None = None
    """The address of the HTTP endpoint for Prometheus."""


class SnapshotName(NamedTuple):
    """A directory, from the root of the file system, and the name of one of its snapshots."""

    path: str
    name: str


def snapshot_names(text: str) -> list[SnapshotName]:
    """All ways to read PATH@NAME, shortest path first: both parts may contain ``@``."""
    splits = (SnapshotName(text[:at], text[at + 1 :]) for at in range(len(text)) if text[at] == "@")
    return [
        one
        for one in splits
        if one.path and "/" not in one.name and one.name not in ("", ".", "..")
    ]


_FSYNCS = {"local": False, "publish": True}


class _Option(NamedTuple):
    """One word: what it sets, from its value (None: it has none), and a line of help."""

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


def _positive_duration(text: str) -> int:
    duration_ms = parse_duration(text)
    if not duration_ms:
        raise TideError(Code.INVALID, f"{text!r} leaves no time for an answer")
    return duration_ms


def _absolute(text: str) -> str:
    if not text.startswith("/"):
        raise TideError(Code.INVALID, "write the whole path, from / on")
    return text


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
        raise TideError(Code.INVALID, f"there are {', '.join(_FSYNCS)}")
    return _FSYNCS[text]


def _on_or_off(text: str) -> bool:
    if text not in ("on", "off"):
        raise TideError(Code.INVALID, "it is on or off")
    return text == "on"


def _driver_named(text: str) -> DriverName:
    try:
        return DriverName(text)
    except ValueError:
        raise TideError(
            Code.INVALID, f"there is no such driver; there are {', '.join(DriverName)}"
        ) from None


LABELS = ("context", "fscontext", "defcontext", "rootcontext")

OPTIONS: dict[str, _Option] = {
    "mode": _Option("mode", mode_named, None, "what is promised to whom (tidefs mount --mode)"),
    "volume": _Option("volume", str, None, "mount this part of it only (tidefs volume)"),
    "snapshot": _Option(
        "snapshot", _snapshot, None, "mount the snapshot PATH@NAME, read-only; same as --snapshot"
    ),
    "hard": _Option("timeout_ms", None, None, "wait for unreachable servers for ever (default)"),
    "soft": _Option(
        "timeout_ms", None, SOFT_TIMEOUT_MS, "give up with ETIMEDOUT after timeout=, or 60s"
    ),
    "timeout": _Option(
        "timeout_ms", _positive_duration, None, "how long a soft mount waits, such as 30s"
    ),
    "cache": _Option(
        "cache_bytes",
        _at_least(DIRTY_MAX_BYTES),
        None,
        "memory (modes afs and coda: disk) for cached bytes, such as 1GiB",
    ),
    "cache_dir": _Option(
        "cache_directory",
        _absolute,
        None,
        "modes afs and coda: a folder on a local disk for cached files",
    ),
    "fsync": _Option(
        "fsync_publishes",
        _fsync_named,
        None,
        "modes afs, coda: local (default), or publish: to the servers, as close does",
    ),
    "on_conflict": _Option(
        "on_conflict",
        _command,
        None,
        "mode coda: a command to run with the paths of conflicts and refused changes",
    ),
    "read_ahead": _Option(
        "read_ahead_bytes", _at_least(0), None, "how far the kernel reads ahead (root only)"
    ),
    "writeback": _Option(
        "write_back", _on_or_off, None, "on (default), or off: each change is durable at once"
    ),
    "metrics": _Option(
        "metrics", parse_metrics_address, None, "serve metrics over HTTP at HOST:PORT or PORT"
    ),
    "ro": _Option("read_only", None, True, "nothing can be changed"),
    "rw": _Option("read_only", None, False, "the contrary (default)"),
    "allow_other": _Option("allow_other", None, True, "for all users (default for root)"),
    "allow_self": _Option("allow_other", None, False, "only for the user who mounts"),
    "driver": _Option(
        "driver", _driver_named, None, "kernel (default where it works), or pyfuse3 (libfuse)"
    ),
    "nosuid": _Option("suid", None, False, "set-user-id programs give no rights (default)"),
    "suid": _Option("suid", None, True, "they do (root only)"),
    "nodev": _Option("devices", None, False, "device files open nothing (default)"),
    "dev": _Option("devices", None, True, "they open devices (root only)"),
    "allow_suid": _Option("suid", None, True, "suid, where mount(8) keeps that word to itself"),
    "allow_dev": _Option("devices", None, True, "the same for dev"),
    "exec": _Option("programs", None, True, "programs may be started (default)"),
    "noexec": _Option("programs", None, False, "no program may be started"),
    "relatime": _Option(
        "access_times", None, AccessTimes.RELATIVE, "atime is kept where it tells something"
    ),
    "atime": _Option("access_times", None, AccessTimes.RELATIVE, "the same (default)"),
    "noatime": _Option("access_times", None, AccessTimes.NEVER, "reading changes no atime"),
    "strictatime": _Option("access_times", None, AccessTimes.ALWAYS, "each reading does"),
    "diratime": _Option("directory_access_times", None, True, "also of directories (default)"),
    "nodiratime": _Option("directory_access_times", None, False, "never of directories"),
    "symfollow": _Option("symbolic_links", None, True, "symbolic links are followed (default)"),
    "nosymfollow": _Option("symbolic_links", None, False, "none is (root only)"),
    **{word: _Option(word, str, None, "for SELinux, see mount(8) (root only)") for word in LABELS},
}

_TOGETHER = {"soft", "timeout"}
"""They set the same thing, the second one more exactly."""

_NOT_WITH_SNAPSHOT = {
    "volume": "PATH starts at the root of the file system, and so selects the volume",
    "mode": "a snapshot never changes, so it has no consistency mode",
    "cache_dir": "a snapshot is cached in memory only",
    **dict.fromkeys(("rw", "fsync", "writeback", "on_conflict"), "a snapshot is read-only"),
}


def split_words(texts: Iterable[str]) -> list[str]:
    """The words between commas; within double quotes a comma is part of the word (mount(8))."""
    words = (word for text in texts for word in re.findall(r'(?:"[^"]*"|[^,])+', text))
    return [word.strip() for word in words if word.strip()]


def parse_options(
    texts: Iterable[str], *, mode: str | None = None, snapshot: str | None = None
) -> MountOptions:
    """``texts`` are comma-separated words, as after ``-o``. ``mode`` and ``snapshot`` are the
    options ``--mode`` and ``--snapshot``.

    INVALID names the word that is wrong, why, and what there is.
    """
    words = split_words(texts)
    given: dict[str, str] = {} if mode is None else {"mode": mode}
    if snapshot is not None:
        given["snapshot"] = snapshot
    for word in words:
        name, _, value = word.partition("=")
        if name == "snapshot" and value.startswith('"') and value.endswith('"'):
            value = value[1:-1]
        option = OPTIONS.get(name)
        if option is None:
            raise TideError(
                Code.INVALID, f"-o {word}: there is no such option; there are {', '.join(OPTIONS)}"
            )
        if bool(value) != (option.parse is not None):
            form = f"{name}=VALUE" if option.parse is not None else name
            raise TideError(Code.INVALID, f"-o {word}: it is written {form} ({option.help})")
        if given.get(name, value) != value:
            raise TideError(Code.INVALID, f"-o {word}: {name} was also given as {given[name]!r}")
        given[name] = value
    for one, other in combinations(given, 2):
        if _contradict(one, other):
            raise TideError(Code.INVALID, f"-o {one},{other}: one excludes the other")
    if "timeout" in given and "soft" not in given:
        raise TideError(Code.INVALID, "-o timeout: it is for soft mounts, add soft")
    # "timeout" stands behind "soft" in the table, so that it wins.
    fields: dict[str, Any] = {}
    for name, option in OPTIONS.items():
        if name in given:
            fields[option.field] = _value(name, option, given[name])
    options = MountOptions(**fields, is_mode_asked="mode" in given)
    return _for_snapshot(options, given) if options.snapshot else options


def _for_snapshot(options: MountOptions, given: Iterable[str]) -> MountOptions:
    for name in given:
        if reason := _NOT_WITH_SNAPSHOT.get(name):
            raise TideError(Code.INVALID, f"{name} cannot be combined with snapshot: {reason}")
    if options.driver is DriverName.PYFUSE3:
        raise TideError(Code.INVALID, "driver=pyfuse3 cannot mount a snapshot: omit that option")
    return options._replace(read_only=True)


def _contradict(one: str, other: str) -> bool:
    first, second = OPTIONS[one], OPTIONS[other]
    if first.field != second.field or {one, other} == _TOGETHER:
        return False
    return bool(first.parse or second.parse) or first.constant != second.constant


def _value(name: str, option: _Option, text: str) -> Any:
    if option.parse is None:
        return option.constant
    try:
        return option.parse(text)
    except TideError as error:
        raise TideError(error.code, f"-o {name}={text}: {error.detail}") from None


def help_text() -> str:
    """All options, a line each."""
    forms = {
        name: name if option.parse is None else f"{name}=VALUE" for name, option in OPTIONS.items()
    }
    width = max(map(len, forms.values()))
    return "\n".join(f"{forms[name]:<{width}}  {OPTIONS[name].help}" for name in OPTIONS)
