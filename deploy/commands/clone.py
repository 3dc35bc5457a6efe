"""``tidefs clone``: a writable copy of a directory tree that shares the data of its source."""

import os
from pathlib import Path

import click

from ...fs import local_paths
from ...fs.access.keyring import limits_in
from ...fs.process.quantities import format_size
from ...fs.snapshot_inodes import NAME
from ..admin import volumes
from ..admin.clones import through_mount
from ..admin.clones.cloning import Cloning, Reports, acting_user
from ..admin.clones.rules import Order
from ..admin.leader.session import Session, in_session
from ..admin.mounts.call import check_connected, mount_of
from ..admin.progress import ProgressLines
from ..admin.restores.mount_files import sync_directory
from ..admin.results import Clone
from ..admin.snapshots import mounted
from ..admin.snapshots.mounted import SnapshotDirectory
from ..admin.snapshots.uncovered import warn_of_omissions
from ..admin.tasks import interruptible
from ..api.admin.arguments import plain_path
from ..api.admin.restores import directory_below
from ..console import count, echo, on_one_line, shell_word
from ..exits import Exit, Failure


@click.command("clone")
@click.argument("source", metavar="DIR[@SNAPSHOT]")
@click.argument("target", metavar="TARGET")
@click.option(
    "--volume",
    metavar="NAME",
    help="TARGET begins at the root of this volume, which may be detached or outside the mount.",
)
def clone(source: str, target: str, volume: str | None) -> None:
    """Create a writable copy of a directory tree, without copying its data.

    DIR is a directory in a mount, and SNAPSHOT is one of its snapshots (default: the current
    state). TARGET is a new name in the same cluster; it appears when the clone is complete. Both
    trees share their data until either is written, and quotas count it in full. If a directory has
    the whole name DIR@SNAPSHOT, it is cloned; write DIR/@SNAPSHOT for the snapshot then. If the
    command is killed, repeat it.
    """
    path, snapshot = split_source(source)
    if not (path and target):
        raise Failure(Exit.USAGE, "DIR or TARGET is empty: give a path such as ./project")
    subject = _live_directory(Path(path))
    check_connected(subject.path)
    target = str(Path(target)) if volume is None else plain_path("TARGET", target)
    order = Order(path, snapshot, target)
    if Path(target).name in ("", ".."):
        raise order.exists()
    parent = _parent(order, subject) if volume is None else None
    lines = ProgressLines(every_s=1)

    def report(names: int, size_bytes: int) -> None:
        lines.show(f"cloned {count(names, 'file')}, {format_size(size_bytes)} ...")

    if not (subject.is_relayed or (parent is not None and parent.is_relayed)):
        done = _through_leader(order, subject, parent, volume, Reports(report, lines.show, echo))
    elif parent is not None:
        warn_of_omissions(path, "clone {path} TARGET")
        done = through_mount.clone(order, subject, parent, report, echo)
    else:
        message = "only root and the owner of the mount can use --volume: give a path in the mount"
        raise Failure(Exit.MISSING_PREREQUISITE, message)
    for one in done.omitted:
        echo(
            f"warning: {on_one_line(one)} is empty, because the source has another volume or a"
            " referral there: clone that separately"
        )
    size = f"{count(done.files, 'file')}, {format_size(done.size_bytes)}"
    where = target if volume is None else f"{target} of volume {volume}"
    click.echo(f"{where} is a clone of {source}: {size}")


def split_source(text: str) -> tuple[str, str | None]:
    """Split DIR[@SNAPSHOT]. Both may contain ``@``, so the longest existing DIR is meant."""
    cuts = [at for at in range(text.rfind("/") + 1, len(text)) if text[at] == "@"]
    if not local_paths.is_directory(text, if_unknown=False):
        for at in reversed(cuts):
            if local_paths.is_directory(text[:at], if_unknown=False):
                if not text[at + 1 :]:
                    raise Failure(Exit.USAGE, f"{text} names no snapshot: add one, or omit the @")
                return text[:at], text[at + 1 :]
    return text, None


def _live_directory(path: Path) -> SnapshotDirectory:
    try:
        return mounted.directory_at(path)
    except Failure:
        if os.fsencode(path.parent.name) != NAME or not local_paths.is_directory(path):
            raise
        meant = shell_word(f"{path.parent.parent}/@{path.name}")
        raise Failure(Exit.FAILURE, f"{path} is a snapshot: name it as {meant}") from None


def _parent(order: Order, source: SnapshotDirectory) -> SnapshotDirectory:
    """The directory that receives the clone."""
    parent = mounted.directory_at(Path(order.target).parent)
    check_connected(parent.path)
    if parent.source != source.source:
        raise Failure(
            Exit.FAILURE,
            f"{order.source} is in the cluster {source.source}, and {order.target} in"
            f" {parent.source}. A clone shares data only within one cluster, and crosses no"
            " referral: choose another target, or copy the files with `cp -a`",
        )
    if not os.access(parent.path, os.W_OK | os.X_OK):
        raise Failure(
            Exit.MISSING_PREREQUISITE,
            f"you may not create {order.target}: choose a directory that you may write, in a"
            " writable mount",
        )
    return parent


def _through_leader(
    order: Order,
    source: SnapshotDirectory,
    parent: SnapshotDirectory | None,
    volume: str | None,
    reports: Reports,
) -> Clone:
    if order.snapshot is None and source.member is None:
        mounted.send_local_work(source, mount_of(order.source)[0])
    for one in (source, parent or source):
        sync_directory(one.path)  # it may be only in the write-back log
    cluster = source.target()
    user = acting_user(limits_in(cluster.connection_settings.identity), as_user=True)

    async def work(session: Session) -> Clone:
        inode = parent.inode if parent else await _directory_in(session, volume or "", order)
        async with interruptible():
            return await Cloning(session.meta, order, source.inode, inode, user, reports).run()

    done = in_session(cluster, work)
    if parent is not None:
        sync_directory(parent.path)  # a mount without leases revalidates what it opens
    return done


async def _directory_in(session: Session, volume: str, order: Order) -> int:
    root, path = (await volumes.named(session, volume)).root, Path(order.target).parent
    try:
        return await directory_below(session, root, path, as_user=True)
    except OSError as error:
        message = f"{path} of volume {volume}: {error.strerror}; choose another target"
        raise Failure(Exit.FAILURE, message) from None
