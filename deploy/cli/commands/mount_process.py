"""What a new mount and a takeover share: messages, the servers, and the client process."""

import os
import select
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import click

from ....client.mount.request import MountRequest
from ....client.mount.status_file import log_name, runtime_directory
from ....client.options import MountOptions
from ....fs import local_paths
from ....fs.access.keyring import Keyring, keyring_directory
from ...admin.leader.member_clusters import applicant_with
from ...admin.leader.sources import Source
from ...admin.leader.target import Target, readdressed
from ...admin.mounts.routes import MountRoutes
from ...local_cluster.cluster_directory import os_failures, other_owner
from ...local_cluster.mount_refs import REFS_DIRECTORY, use_cluster
from ...local_cluster.processes import exit_code_of, last_log_line, spawn, stop_processes
from ...terminal.exits import Failure
from ...terminal.waits import report_wait

PROGRESS_AFTER_MS = 3_000
REPORT_MAX_BYTES = 65_536


def say(text: str, *, err: bool = False) -> None:
    """Print a line. An output that has become unusable must not interrupt the mount."""
    try:
        click.echo(text, err=err)
    except OSError:
        # Python flushes the stream again at exit (the signal module's documentation, "Note on
        # SIGPIPE").
        with open(os.devnull, "wb") as nowhere:
            os.dup2(nowhere.fileno(), (sys.stderr if err else sys.stdout).fileno())


def note(text: str) -> None:
    say(text, err=True)


def shown(options: MountOptions) -> str:
    """Describe the mode or the snapshot of a mount, for a message."""
    if options.snapshot:
        return f"snapshot {click.format_filename(options.snapshot)}, read-only"
    return options.mode.name


@contextmanager
def servers_of(source: Source, point: str) -> Iterator[tuple[list[str], str, Path | None]]:
    """Yield the metaserver addresses, the name of the mount and the identity directory. Holds a
    reference to a local cluster meanwhile."""
    if source.directory is None:
        identity = Keyring(keyring_directory()).directory_for(source.addresses)
        yield source.addresses, ",".join(source.addresses), identity
        return
    with use_cluster(source.directory, Path(point), note) as cluster:
        yield cluster.metaserver_addresses(), str(cluster.directory), cluster.identity


def request_for(
    source: Source,
    addresses: list[str],
    point: str,
    name: str,
    options: MountOptions,
    identity: Path | None,
) -> MountRequest:
    readdress = None if source.directory is None else readdressed(source.directory)
    memory = Target(name).memory()
    access = Keyring(keyring_directory()).access_of(identity)
    return MountRequest(
        addresses,
        point,
        name,
        options,
        readdress,
        identity=identity,
        memory=memory,
        access=access,
        resolver=MountRoutes(applicant_with(identity)),
    )


def log_of(source: Source, point: str) -> Path:
    """The log file of a client process in the background."""
    if source.directory is None or other_owner(source.directory) is not None:
        return runtime_directory() / log_name(point)
    return source.directory / REFS_DIRECTORY / log_name(point)


def _stop_client(pid: int) -> None:
    stop_processes({"the client": pid}, note)


def serve_in_background(
    arguments: list[str],
    log: Path,
    awaited: str = "the metaserver",
    on_interrupt: Callable[[int], None] = _stop_client,
    *,
    new_session: bool = True,
) -> bytes:
    """Start the client process, wait for the mount, and return what the process reports. A Failure
    has the last line of its log."""
    with ExitStack() as stack:
        reader, writer = os.pipe()
        stack.callback(os.close, reader)
        with os_failures(log.parent):
            log_start_bytes = log.stat().st_size if local_paths.exists(log) else 0
        words = ["mount", *arguments, "--foreground", "--ready-descriptor", str(writer)]
        try:
            process = spawn(words, Path("/"), log, keep=[writer], new_session=new_session)
        finally:
            os.close(writer)
        try:
            poll = select.poll()
            poll.register(reader, select.POLLIN)
            if not poll.poll(PROGRESS_AFTER_MS):
                report_wait(note, f"waiting for {awaited} ...")
            mounted = os.read(reader, REPORT_MAX_BYTES)
        except KeyboardInterrupt:
            on_interrupt(process.pid)
            raise
        if not mounted:
            reason = last_log_line(log, log_start_bytes)
            raise Failure(exit_code_of(process.wait()), f"{reason} (log: {log})")
        return mounted
