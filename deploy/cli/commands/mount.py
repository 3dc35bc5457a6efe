"""``tidefs mount``: start a client process, and the local cluster if SOURCE is a directory.

By default the command re-executes itself in the background, and returns as soon as that process has
mounted the file system. Each of the two processes holds a reference to the cluster
(``mount_refs.py``) while it needs the cluster. With --takeover, the new process replaces the client
of an existing mount.
"""

import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext, suppress
from pathlib import Path
from typing import TYPE_CHECKING

import click
import msgspec
import trio

from ....client.coda.disconnected.connectivity import Order
from ....client.coda.disconnected.phases import State
from ....client.fuse.mountinfo import find, mount_at
from ....client.modes import DEFAULT_MODE, MODES, mode_named
from ....client.mount import installation
from ....client.mount.access_log import AccessFile
from ....client.mount.cache_migration import migrate_for
from ....client.mount.covering import before_mounting, check_successor
from ....client.mount.point import free_point, is_automounted, own_mount_on
from ....client.mount.request import MountRequest, Route, TakenOver, Takeover
from ....client.mount.status_file import runtime_path, status_of
from ....client.options import (
    DriverName,
    MountOptions,
    given_fields,
    help_text,
    parse_options,
    split_words,
)
from ....client.wholefile.cache_dir import make_default
from ....fs.access.keyring import Keyring, Limits, keyring_directory
from ....fs.covered_directory import covers
from ....fs.errors import Code, TideError
from ....fs.imports import on_demand
from ....fs.messages.referrals import Location
from ....fs.process.process import set_up_diagnostics
from ...admin.access.joining import join, split_token
from ...admin.leader.member_clusters import applicant_with
from ...admin.leader.sources import HELP, Source, check_exists, parse_source
from ...admin.mounts.attributes import warn_of_omitted_volumes
from ...admin.mounts.client import connection_of
from ...admin.mounts.remount import REMOUNT, remount
from ...admin.mounts.routes import MountRoutes
from ...admin.mounts.volume import (
    VolumeRoot,
    choose_volume,
    current_limits,
    role_notice,
    root_in_member,
    volume_with_root,
)
from ...admin.offline.connection_format import describe_backlog, unresolved
from ...admin.offline.unsent_work import caches, notices
from ...local_cluster.cluster import resolved
from ...local_cluster.cluster_directory import os_failures
from ...local_cluster.metrics_ports import unusable_warning
from ...machine import probes
from ...terminal.console import shell_word
from ...terminal.exits import Exit, Failure, failure_of
from .fstab_options import IMPLIED, without_implied
from .mode_choice import ModeChoice
from .mount_process import log_of, note, request_for, say, serve_in_background, servers_of, shown

if TYPE_CHECKING:
    from ....client.fuse import choice
    from ....client.mount import process
else:
    process = on_demand("....client.mount.process", __package__)
    choice = on_demand("....client.fuse.choice", __package__)


def take_over(
    source: Source,
    point: str,
    options: MountOptions,
    words: tuple[str, ...],
    ready_descriptor: int | None,
) -> None:
    """Take over a mount, and run the client process until the unmount. ``options`` has only what
    was given, in ``words`` or otherwise."""
    results: list[TakenOver] = []
    others = {
        "mode": options.is_mode_asked,
        "snapshot": options.snapshot,
        "read_only": options.read_only,
    }
    given = given_fields(words).union(field for field, value in others.items() if value)
    takeover = Takeover(given, ready_descriptor is not None, results.append)
    try:
        with servers_of(source, point) as (addresses, name, identity):
            request = request_for(source, addresses, point, name, options, identity)
            set_up_diagnostics()
            trio.run(
                process.run_mount,
                request._replace(takeover=takeover, words=words),
                lambda: _send_outcome(ready_descriptor, Exit.OK, _describe(point, results[0])),
            )
    except (Failure, TideError) as error:
        if results:
            raise
        failure = _refusal(point, error)
        if ready_descriptor is not None:  # the log is shared with the running client
            _send_outcome(ready_descriptor, Exit(failure.exit_code), failure.message)
        raise failure from None
    if not results:
        raise Failure(Exit.INTERRUPTED, f"a signal or an unmount has ended the takeover of {point}")


def _refusal(point: str, error: Failure | TideError) -> Failure:
    cause = failure_of(error)
    return Failure(Exit(cause.exit_code), f"{point} was not taken over: {cause.message}")


def _describe(point: str, result: TakenOver) -> str:
    warning = f"\nwarning: {result.warning}" if result.warning else ""
    return (
        f"took over {point} ({shown(result.options)}) from process {result.pid};"
        f" calls paused for {result.pause_ms} ms{warning}"
    )


def _send_outcome(ready_descriptor: int | None, code: Exit, text: str) -> None:
    """Pass the exit code and the message of a takeover to the command that started this process."""
    if ready_descriptor is None:
        note(text)
        return
    with suppress(BrokenPipeError), open(ready_descriptor, "wb") as pipe:
        pipe.write(bytes([code]) + os.fsencode(text))


def take_over_in_background(
    source: Source, point: str, options: MountOptions, given: list[str]
) -> None:
    """Start the successor, and report its outcome. ``given``: the options of this command."""
    try:
        own_mount_on(point)  # first, so that no log of another user blocks the owner's next mount
    except TideError as error:
        raise _refusal(point, error) from None
    log = log_of(source, point)
    with os_failures(log.parent):  # a cluster directory lacks it until it is a mount's SOURCE
        log.parent.mkdir(mode=0o700, exist_ok=True)
    name = ",".join(source.addresses) if source.directory is None else str(source.directory)
    arguments = [name, point, "--takeover", *given]
    arguments += [f"--mode={options.mode.name}"] if options.is_mode_asked else []
    arguments += [f"--access-log={options.access_log}"] if options.access_log else []

    def leave_running(pid: int) -> None:  # a signal after the commit would unmount
        note(f"the takeover continues in process {pid}")

    awaited = "the running client or the servers"
    outcome = serve_in_background(arguments, log, awaited, leave_running)
    code = Exit(outcome[0])
    text = os.fsdecode(outcome[1:])
    if code is not Exit.OK:
        raise Failure(code, text)
    say(text)


@click.command(
    help=f"Mount the file system SOURCE on the directory MOUNTPOINT.\n\nSOURCE is {HELP}.\n\nOn"
    " first access from another machine or user, SOURCE is the TOKEN@host:port that"
    " `tidefs access add` printed.\n\nIf SOURCE is an empty or new directory, a file system is"
    " created in it. The servers in a cluster directory are started if they are not running. They"
    " stop after the last unmount, unless `tidefs up` started them.",
    epilog="\b\nMount options for -o, separated by commas:\n" + help_text(),
)
@click.argument("source_text", metavar="SOURCE")
@click.argument("mount_point", metavar="MOUNTPOINT")
@click.option(
    "--mode",
    type=ModeChoice(),
    help="The consistency mode, which determines when changes become visible to other mounts (see"
    f" docs/spec/modes.md). Default: the mode of the volume, or {DEFAULT_MODE}.",
)
@click.option(
    "--volume",
    metavar="NAME",
    help="Mount only this volume (see `tidefs volume`). Default: the whole file system.",
)
@click.option(
    "--path",
    metavar="DIR",
    help="Mount only the directory DIR, such as /projects/web. DIR starts at the root of the file"
    " system, of the --volume, or of what this machine may use.",
)
@click.option(
    "--snapshot",
    metavar="PATH@NAME",
    help="Mount the snapshot NAME of the directory PATH, read-only, with the inode numbers of the"
    " live files. PATH starts at the root of the file system, or of the --volume.",
)
@click.option(
    "-o",
    "words",
    metavar="OPTIONS",
    multiple=True,
    help="Comma-separated mount options, listed below. May be repeated.",
)
@click.option(
    "--takeover",
    is_flag=True,
    help="Replace the client process of the existing mount on MOUNTPOINT, for example after an"
    " upgrade. Open files and locks stay valid. Options that are not given are inherited.",
)
@click.option("--foreground", is_flag=True, help="Run in the foreground until the unmount.")
@click.option("--ready-descriptor", type=int, hidden=True)
@click.option("--root", type=int, hidden=True)
@click.option("--location", hidden=True)
@click.option("--unless-told", type=click.Choice(list(MODES)), hidden=True)
@click.option("--access-log", hidden=True)
@click.option("--listed-as", default="", hidden=True)
@click.option("--trace-path", default="", hidden=True)
def mount(
    source_text: str,
    mount_point: str,
    mode: str | None,
    volume: str | None,
    path: str | None,
    snapshot: str | None,
    words: tuple[str, ...],
    takeover: bool,
    foreground: bool,
    ready_descriptor: int | None,
    root: int | None,
    location: str | None,
    unless_told: str | None,
    access_log: str | None,
    listed_as: str,
    trace_path: str,
) -> None:
    """Mount the file system. Arguments are validated before anything is created or started."""
    words = tuple(split_words(words))
    if REMOUNT in words:
        _remount(
            mount_point, words, takeover, mode=mode, volume=volume, path=path, snapshot=snapshot
        )
        return
    words = (*without_implied(words, os.geteuid(), os.getegid()), *_subtree_words(volume, path))
    options = _options(words, mode, snapshot, unless_told)
    token, source_text = split_token(source_text)
    source = parse_source(source_text)
    if token is not None:
        if takeover:
            raise Failure(
                Exit.USAGE,
                "a takeover cannot change the access of a mount: omit the token, or unmount and"
                " mount with it",
            )
        join(token, source)
    is_chosen = takeover or root is not None
    stored = Keyring(keyring_directory()).limits
    limits = (stored if is_chosen or token else current_limits)(source.addresses)
    source = _checked(source, must_exist=bool(options.snapshot) or takeover)
    given = [f"-o{word}" for word in words]
    given += [] if snapshot is None else [f"--snapshot={snapshot}"]
    if listed_as and token is None:
        given.append(f"--listed-as={listed_as}")
    if takeover:
        point = find(mount_point)[0]
        check_successor(options.cache_directory, point)
        options = _with_access_log(options, access_log, point)
        if foreground:
            take_over(source, point, options, words, ready_descriptor)
        else:
            take_over_in_background(source, point, options, given)
        return
    probes.refuse_mounts(probes.fuse_prerequisites())
    point = trio.run(free_point, mount_point)
    _prepare_directories(source, options, point)
    options = _with_access_log(options, access_log, point)
    # A background process leaves this report to the command that started it.
    reporting = _naming_unsent_work(options, point) if ready_descriptor is None else nullcontext()
    linked = msgspec.json.decode(location, type=Location) if location else None
    known = None if root is None else VolumeRoot(root, options.mode, linked)
    with reporting, _volume_at(source, point, options, limits, known) as (source, route, chosen):
        name, is_limited = route.name, route.is_read_only
        options = options._replace(mode=chosen.mode)
        if foreground:
            request = request_for(source, [*route.addresses], point, name, options, route.identity)
            request = request._replace(root=chosen.root, location=chosen.location)
            listed_as = "" if chosen.location else listed_as  # commands take it for the cluster
            request = request._replace(words=words, source=listed_as, trace_path=trace_path)
            if ready_descriptor is None:
                _warn_of_role(route, chosen, options, may_ask=not options.mode.disconnects)
            _serve(request, options, ready_descriptor)
        else:
            _mount_in_background(source, name, point, options, chosen, given)
            _warn_of_role(route, chosen, options, may_ask=not _is_offline(point, options))
            _report_mounted(name, point, options, is_limited=is_limited and not options.snapshot)


def _subtree_words(volume: str | None, path: str | None) -> Iterator[str]:
    if volume is not None:
        yield f"volume={volume}"
    if path is not None:
        yield f'path="{path}"'


def _prepare_directories(source: Source, options: MountOptions, point: str) -> None:
    """Keep this user's files within reach, and move those of an earlier release."""
    _check_not_hidden(source, Path(point))
    reaching = before_mounting(options.cache_directory, point, installation.paths())
    click.get_current_context().with_resource(reaching)
    installation.redirect_imports()
    if options.cache_directory is None:
        with suppress(OSError, RuntimeError):  # the first use reports it
            make_default()
        migrate_for(point)


@contextmanager
def _volume_at(
    source: Source, point: str, options: MountOptions, limits: Limits, known: VolumeRoot | None
) -> Iterator[tuple[Source, Route, VolumeRoot]]:
    """Yield the cluster and the volume to mount, as ``servers_of`` does. A referral leads to its
    member cluster. ``known``: the result of the command that started this process, and that has
    given the member cluster as ``source``."""
    with servers_of(source, point) as (addresses, name, identity):
        chosen = known or choose_volume(addresses, options, point, limits.volume, identity)
        route = Route(addresses, name, identity, is_read_only=limits.read_only)
        if chosen.location is not None:
            applicant = applicant_with(identity)
            if known is not None and source.directory is None:
                applicant = applicant._replace(is_enrolled=True)
            route = MountRoutes(applicant).route(chosen.location.contact, chosen.location.volume)
        if known or chosen.location is None:
            yield source, route, chosen
            return
    member = parse_source(route.name)
    _check_not_hidden(member, Path(point))
    with servers_of(member, point) as (addresses, _, _):
        route = route._replace(addresses=addresses)
        yield member, route, root_in_member(chosen.location, route, options, point)


def _remount(point: str, words: tuple[str, ...], takeover: bool, **given: str | None) -> None:
    if takeover:
        raise Failure(Exit.USAGE, f"-o {REMOUNT} cannot be combined with --takeover")
    more = [f"{option}={value}" for option, value in given.items() if value]
    say(remount(point, [word for word in (*words, *more) if word not in IMPLIED]))


def _mount_in_background(
    source: Source,
    name: str,
    point: str,
    options: MountOptions,
    chosen: VolumeRoot,
    given: list[str],
) -> None:
    how = "--mode" if options.is_mode_asked else "--unless-told"
    asked = [how, options.mode.name, "--root", str(chosen.root), *given]
    if chosen.location is not None:
        asked.append(f"--location={msgspec.json.encode(chosen.location).decode()}")
    asked += [f"--access-log={options.access_log}"] if options.access_log else []
    serve_in_background(
        [name, point, *asked], log_of(source, point), new_session=not is_automounted(point)
    )


def _is_offline(point: str, options: MountOptions) -> bool:
    mounted = mount_at(point) if options.mode.disconnects else None
    status = None if mounted is None else connection_of(mounted)
    return status is not None and status.state == State.DISCONNECTED.value


def _warn_of_role(
    route: Route, chosen: VolumeRoot, options: MountOptions, *, may_ask: bool
) -> None:
    """The mount itself stays writable, because the volume can become active."""
    if options.read_only or options.snapshot:
        return
    volume = chosen.volume or (volume_with_root(route, chosen.root) if may_ask else None)
    if notice := role_notice(volume):
        note(f"warning: {notice}")


def _report_mounted(name: str, point: str, options: MountOptions, *, is_limited: bool) -> None:
    only = ", read-only, as this machine has read-only access" if is_limited else ""
    say(f"mounted {name} on {point} ({shown(options)}{only})")
    if notice := _fsync_notice(options):
        say(notice)
    if (mounted := mount_at(point)) and (status := status_of(mounted)):
        for line in filter(None, (status.kernel_limits, status.earlier_loss)):
            note(f"warning: {line}")
    if options.snapshot:
        warn_of_omitted_volumes(point, note)
    if options.mode.disconnects:
        _report_offline_state(point)
    for line in notices(caches(), except_mounted=[point]):
        say(line)
    say(f"unmount with: tidefs umount {shell_word(point)}")


def _fsync_notice(options: MountOptions) -> str:
    """Where fsync(2) puts data, if that is not the servers."""
    if options.fsync_publishes or not options.mode.session_semantics or options.read_only:
        return ""
    return (
        "fsync(2) puts data only on this machine's disk until the file is closed, because of"
        " -o fsync=local"
    )


def _checked(source: Source, *, must_exist: bool) -> Source:
    """The source, with its directory resolved."""
    if source.directory is not None:
        source = Source(resolved(source.directory), [])
    if must_exist:
        check_exists(source)
    return source


def _options(
    words: tuple[str, ...], mode: str | None, snapshot: str | None, unless_told: str | None
) -> MountOptions:
    """Parse the mount options. Failure(USAGE); NOT_SUPPORTED if their driver is missing."""
    try:
        options = parse_options(words, mode=mode, snapshot=snapshot)
        if unless_told is not None:
            options = options._replace(mode=mode_named(unless_told))
    except TideError as error:
        raise Failure(Exit.USAGE, error.detail) from None
    if options.driver is DriverName.PYFUSE3:
        choice.check_pyfuse3()
    if options.metrics and (warning := unusable_warning("the mount", options.metrics)):
        note(warning)
    for command in options.on_conflict[:1]:
        # The mount runs the command in the root directory.
        if shutil.which(os.path.join("/", command) if "/" in command else command) is None:
            note(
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
        say(
            f"{status.order}, as requested with `tidefs disconnect`; {describe_backlog(status)}."
            f" Connect it with: tidefs reconnect {shell_word(point)}"
        )
    elif status.state == State.DISCONNECTED.value:
        say(f"no server answers: cached files are available offline; {describe_backlog(status)}")
    elif status.changes:
        say(
            f"{describe_backlog(status)}; `tidefs reconnect {shell_word(point)}` shows how they"
            " are sent"
        )
    if status.conflicts:
        say(
            f"{unresolved(status.conflicts, status.refused)}: `tidefs conflicts list"
            f" {shell_word(point)}` shows"
            " what happened"
        )


@contextmanager
def _naming_unsent_work(options: MountOptions, point: str) -> Iterator[None]:
    """If the mount fails, add the unsent work of this mount point to the error message."""
    try:
        yield
    except (Failure, TideError) as error:
        lines = notices(cache for cache in caches(options.cache_directory) if cache.point == point)
        if not lines:
            raise
        failure = failure_of(error)
        raise Failure(Exit(failure.exit_code), "\n".join([failure.message, *lines])) from None


def _check_not_hidden(source: Source, point: Path) -> None:
    """Failure(USAGE) when the mount would cover what other processes must find by its path."""
    if source.directory is not None and source.directory.is_relative_to(point):
        raise Failure(
            Exit.USAGE,
            f"{source.directory} cannot be mounted on {point}: the mount would hide that directory"
            " from its own servers; choose another directory",
        )
    for address in source.addresses:
        if address.startswith("unix:") and covers(str(point), [address.removeprefix("unix:")]):
            raise Failure(
                Exit.USAGE,
                f"a mount on {point} would hide its server's socket {address}: choose another"
                " directory, or give a TCP address",
            )
    if covers(str(point), [str(runtime_path())]):
        raise Failure(
            Exit.USAGE,
            f"a mount on {point} would hide {runtime_path()}, in which commands find it: choose"
            " another directory or, as an ordinary user, set XDG_RUNTIME_DIR to one outside it",
        )


def _serve(request: MountRequest, options: MountOptions, ready_descriptor: int | None) -> None:
    """Run the client process until the unmount."""

    def on_ready() -> None:
        if ready_descriptor is None:
            note(f"mounted {request.name} on {request.point} ({shown(options)})")
            if notice := _fsync_notice(options):
                note(notice)
        else:
            if is_automounted(request.point) and os.getpgrp() != os.getpid():
                os.setsid()
            with suppress(BrokenPipeError):  # the command that started this process has ended
                os.write(ready_descriptor, b"mounted\n")
            os.close(ready_descriptor)

    set_up_diagnostics()
    try:
        trio.run(process.run_mount, request, on_ready)
    except TideError as error:
        if error.code is Code.NOT_PERMITTED:  # the cause may be the machine, not this mount point
            probes.refuse_mounts(probes.fuse())
        raise
