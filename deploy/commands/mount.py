"""``tidefs mount``: start a client process, and the local cluster if SOURCE is a directory.

By default the command re-executes itself in the background, and returns as soon as that process has
mounted the file system. Each of the two processes holds a reference to the cluster
(``mount_refs.py``) while it needs the cluster.
"""

import os
import select
import shutil
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from pathlib import Path

import click
import trio

from ...client.coda.disconnected.connectivity import Order, State
from ...client.fuse.choice import fallback_warning
from ...client.fuse.mountinfo import mount_at
from ...client.modes import DEFAULT_MODE, MODES, mode_named
from ...client.mount.access_log import AccessFile
from ...client.mount.point import check_machine, free_point
from ...client.mount.process import MountRequest, run_mount
from ...client.mount.status_file import log_name, runtime_directory
from ...client.options import MountOptions, help_text, parse_options, split_words
from ...fs.access.keyring import Keyring, keyring_directory
from ...fs.errors import TideError
from ...fs.log import set_up
from ..admin.connection_format import describe_backlog, unresolved
from ..admin.joining import join, split_token
from ..admin.mount_client import connection_of
from ..admin.mount_volume import VolumeRoot, choose_volume
from ..admin.remount import REMOUNT, remount
from ..admin.sources import HELP, Source, parse_source
from ..admin.target import Target, readdressed
from ..admin.unsent_work import caches, notices
from ..exits import Exit, Failure, failure_of
from ..local_cluster.cluster import resolved
from ..local_cluster.cluster_directory import is_cluster, os_failures
from ..local_cluster.metrics_ports import unusable_warning
from ..local_cluster.mount_refs import REFS_DIRECTORY, use_cluster
from ..local_cluster.processes import exit_code_of, last_log_line, spawn, stop_processes

PROGRESS_AFTER_MS = 3_000


@click.command(
    help=f"Mount the file system SOURCE on the directory MOUNTPOINT.\n\nSOURCE is {HELP}.\n\nOn"
    " first access from a machine to a secured cluster, SOURCE is the TOKEN@host:port that"
    " `tidefs access add` printed.\n\nIf SOURCE is an empty or new directory, a file system is"
    " created in it. The servers in a cluster directory are started if they are not running. They"
    " stop after the last unmount, unless `tidefs up` started them.",
    epilog="\b\nMount options for -o, separated by commas:\n" + help_text(),
)
@click.argument("source_text", metavar="SOURCE")
@click.argument("mount_point", metavar="MOUNTPOINT")
@click.option(
    "--mode",
    type=click.Choice(list(MODES)),
    help="The consistency mode, which determines when changes become visible to other mounts (see"
    f" docs/reference/modes.md). Default: the mode of the volume, or {DEFAULT_MODE}.",
)
@click.option(
    "--volume",
    metavar="NAME",
    help="Mount only this volume (see `tidefs volume`). Default: the whole file system.",
)
@click.option(
    "--snapshot",
    metavar="PATH@NAME",
    help="Mount the snapshot NAME of the directory PATH, read-only, with the inode numbers of the"
    " live files. PATH starts at the root of the file system.",
)
@click.option(
    "-o",
    "words",
    metavar="OPTIONS",
    multiple=True,
    help="Comma-separated mount options, listed below. May be repeated.",
)
@click.option("--foreground", is_flag=True, help="Run in the foreground until the unmount.")
@click.option("--ready-descriptor", type=int, hidden=True)
@click.option("--root", type=int, hidden=True)
@click.option("--unless-told", type=click.Choice(list(MODES)), hidden=True)
@click.option("--access-log", hidden=True)
def mount(
    source_text: str,
    mount_point: str,
    mode: str | None,
    volume: str | None,
    snapshot: str | None,
    words: tuple[str, ...],
    foreground: bool,
    ready_descriptor: int | None,
    root: int | None,
    unless_told: str | None,
    access_log: str | None,
) -> None:
    """Mount the file system. Arguments are validated before anything is created or started."""
    if REMOUNT in split_words(words):
        given = {"mode": mode, "volume": volume, "snapshot": snapshot}
        more = [f"{option}={value}" for option, value in given.items() if value]
        _print(remount(mount_point, [*split_words(words), *more]))
        return
    if volume is not None:
        words = (*words, f"volume={volume}")
    options = _options(words, mode, snapshot, unless_told)
    token, source_text = split_token(source_text)
    source = parse_source(source_text)
    if token is not None:
        join(token, source)
    limits = Keyring(keyring_directory()).limits(source.addresses)
    if limits.read_only:
        options = options._replace(read_only=True)
    if source.directory is not None:
        source = Source(resolved(source.directory), [])
    if options.snapshot:
        check_exists(source)
    check_machine()
    point = trio.run(free_point, mount_point)
    _check_not_hidden(source, Path(point))
    options = _with_access_log(options, access_log, point)
    # A background process leaves this report to the command that started it.
    reporting = _naming_unsent_work(options, point) if ready_descriptor is None else nullcontext()
    with reporting, _servers_of(source, point) as (addresses, name, identity):
        if root is None:
            chosen = choose_volume(addresses, options, point, limits.volume, identity)
        else:
            chosen = VolumeRoot(root, options.mode)
        options = options._replace(mode=chosen.mode)
        if foreground:
            readdress = None if source.directory is None else readdressed(source.directory)
            memory = Target(name).memory()
            request = MountRequest(
                addresses, point, name, options, readdress, chosen.root, identity, memory, words
            )
            _serve(request, options, ready_descriptor)
        else:
            how = "--mode" if options.is_mode_asked else "--unless-told"
            asked = [how, chosen.mode.name, "--root", str(chosen.root)]
            asked += [f"-o{word}" for word in words]
            asked += [] if snapshot is None else [f"--snapshot={snapshot}"]
            asked += [f"--access-log={options.access_log}"] if options.access_log else []
            _serve_in_background([name, point, *asked], _log_of(source, point))
            is_limited = limits.read_only and not options.snapshot
            only = ", read-only, as this machine has read-only access" * is_limited
            _print(f"mounted {name} on {point} ({_shown(options)}{only})")
            if chosen.mode.disconnects:
                _report_offline_state(point)
            for line in notices(caches(), except_mounted=[point]):
                _print(line)
            _print(f"unmount with: tidefs umount {point}")


def _print(text: str, *, err: bool = False) -> None:
    """Print a line. An output that has become unusable must not interrupt the mount."""
    try:
        click.echo(text, err=err)
    except OSError:
        # Python flushes the stream again at exit (the signal module's documentation, "Note on
        # SIGPIPE").
        with open(os.devnull, "wb") as nowhere:
            os.dup2(nowhere.fileno(), (sys.stderr if err else sys.stdout).fileno())


def _note(text: str) -> None:
    _print(text, err=True)


def _shown(options: MountOptions) -> str:
    """Describe the mode or the snapshot of a mount, for a message."""
    if options.snapshot:
        return f"snapshot {click.format_filename(options.snapshot)}, read-only"
    return options.mode.name


def check_exists(source: Source) -> None:
    """Failure(FOREIGN) when the source is a directory without a cluster."""
    if source.directory is not None and not is_cluster(source.directory):
        raise Failure(
            Exit.FOREIGN,
            f"there is no file system in {source.directory}: create one with `tidefs up"
            f" {source.directory}`, unless its disk is just not mounted yet",
        )


def _options(
    words: tuple[str, ...], mode: str | None, snapshot: str | None, unless_told: str | None
) -> MountOptions:
    """Parse the mount options, and warn if the requested driver is missing. Failure(USAGE)."""
    try:
        options = parse_options(words, mode=mode, snapshot=snapshot)
        if unless_told is not None:
            options = options._replace(mode=mode_named(unless_told))
    except TideError as error:
        raise Failure(Exit.USAGE, error.detail) from None
    if warning := fallback_warning(options):
        _note(warning)
    if options.metrics and (warning := unusable_warning("the mount", options.metrics)):
        _note(warning)
    for command in options.on_conflict[:1]:
        # The mount runs the command in the root directory.
        if shutil.which(os.path.join("/", command) if "/" in command else command) is None:
            _note(
                f"warning: on_conflict: {click.format_filename(command)} is not an executable file"
            )
    return options


def _with_access_log(options: MountOptions, absolute: str | None, point: str) -> MountOptions:
    """Check the access log, and make its path absolute. A background process runs in the root
    directory, and gets the ``absolute`` path from the command that started it."""
    if not options.access_log:
        return options
    try:
        path = absolute or str(Path(options.access_log).absolute())
    except FileNotFoundError:
        raise Failure(
            Exit.USAGE, "-o access_log: the working directory was removed; give an absolute path"
        ) from None
    AccessFile(path, point).close()
    return options._replace(access_log=path)


def _report_offline_state(point: str) -> None:
    """Report the connection state, unsent changes and unresolved conflicts of a new mount."""
    mount = mount_at(point)
    status = None if mount is None else connection_of(mount)
    if status is None:
        return
    if status.order != Order.NONE.value:
        _print(
            f"{status.order}, as requested with `tidefs disconnect`; {describe_backlog(status)}."
            f" Connect it with: tidefs reconnect {point}"
        )
    elif status.state == State.DISCONNECTED.value:
        _print(f"no server answers: cached files are available offline; {describe_backlog(status)}")
    elif status.changes:
        _print(f"{describe_backlog(status)}; `tidefs reconnect {point}` shows how they are sent")
    if status.conflicts:
        _print(
            f"{unresolved(status.conflicts, status.refused)}: `tidefs conflicts list {point}` shows"
            " what happened"
        )


@contextmanager
def _naming_unsent_work(options: MountOptions, point: str) -> Iterator[None]:
    """If the mount fails, add the unsent work of this mount point to the error message."""
    try:
        yield
    except (Failure, TideError) as error:
        lines = notices(one for one in caches(options.cache_directory) if one.point == point)
        if not lines:
            raise
        failure = error if isinstance(error, Failure) else failure_of(error)
        raise Failure(Exit(failure.exit_code), "\n".join([failure.message, *lines])) from None


def _check_not_hidden(source: Source, point: Path) -> None:
    """Failure(USAGE) when the mount would cover the directory of its own cluster."""
    if source.directory is not None and source.directory.is_relative_to(point):
        raise Failure(
            Exit.USAGE,
            f"{source.directory} cannot be mounted on {point}: the mount would hide that directory"
            " from its own servers; choose another directory",
        )


@contextmanager
def _servers_of(source: Source, point: str) -> Iterator[tuple[list[str], str, Path | None]]:
    """Yield the metaserver addresses, the name of the mount and the identity directory. Holds a
    reference to a local cluster meanwhile."""
    if source.directory is None:
        identity = Keyring(keyring_directory()).directory_for(source.addresses)
        yield source.addresses, ",".join(source.addresses), identity
        return
    with use_cluster(source.directory, Path(point), _note) as cluster:
        yield cluster.metaserver_addresses(), str(cluster.directory), cluster.identity


def _serve(request: MountRequest, options: MountOptions, ready_descriptor: int | None) -> None:
    """Run the client process until the unmount."""

    def on_ready() -> None:
        if ready_descriptor is None:
            _note(f"mounted {request.name} on {request.point} ({_shown(options)})")
        else:
            with suppress(BrokenPipeError):  # the command that started this process has ended
                os.write(ready_descriptor, b"mounted\n")
            os.close(ready_descriptor)

    set_up()
    trio.run(run_mount, request, on_ready)


def _log_of(source: Source, point: str) -> Path:
    """The log file of a client process in the background."""
    directory = (
        runtime_directory() if source.directory is None else source.directory / REFS_DIRECTORY
    )
    return directory / log_name(point)


def _serve_in_background(arguments: list[str], log: Path) -> None:
    """Start the client process and wait for the mount. A Failure has the last line of its log."""
    with ExitStack() as stack:
        reader, writer = os.pipe()
        stack.callback(os.close, reader)
        with os_failures(log.parent):
            log_start_bytes = log.stat().st_size if log.exists() else 0
        words = ["mount", *arguments, "--foreground", "--ready-descriptor", str(writer)]
        try:
            process = spawn(words, Path("/"), log, keep=[writer])
        finally:
            os.close(writer)
        try:
            _wait_readable(reader)
            mounted = bool(os.read(reader, 1))
        except KeyboardInterrupt:
            stop_processes({"the client": process.pid}, _note)
            raise
        if not mounted:
            reason = last_log_line(log, log_start_bytes)
            raise Failure(exit_code_of(process.wait()), f"{reason} (log: {log})")


def _wait_readable(reader: int) -> None:
    """Wait until the client process writes to the pipe or exits."""
    poll = select.poll()
    poll.register(reader, select.POLLIN)
    if not poll.poll(PROGRESS_AFTER_MS):
        _note("waiting for the metaserver ...")
        poll.poll()
