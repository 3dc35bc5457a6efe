"""``tidefs snapshot``: directories as they were."""

import errno
import json
import time
from collections.abc import Callable
from pathlib import Path

import click

from ...fs.messages.own_snapshots import ListedSnapshot, ScheduleState
from ...fs.process.quantities import format_size
from ...fs.replicated_limits import SCHEDULED_MAX
from ..admin import snapshots
from ..admin.mount_call import check_connected
from ..admin.paths import shown
from ..admin.restore_checks import RestoreChecks
from ..admin.restoring import Restoring, snapshot_in
from ..admin.snapshot_lists import Listing, of_cluster
from ..console import count, on_one_line, say, table
from ..exits import Exit, Failure

_KEPT = click.IntRange(0, SCHEDULED_MAX)
_HEADING = ["NAME", "MADE", "SPACE"]
_REMEDIES = {
    errno.EDQUOT: "delete files or have the quota raised,",
    errno.ENOSPC: "free space",
    errno.EPERM: "become the owner of the files (root has no privileges on a machine with --user),",
}

_path = click.argument("path", metavar="PATH", type=click.Path(path_type=Path))


@click.group("snapshot")
def snapshot() -> None:
    """Keep directories as they are at this moment.

    PATH is a directory in a mount. What is in its snapshots can be read at PATH/.snapshots/NAME, on
    each mount. A snapshot takes no time, and only the space of what is changed after it. The owner
    of PATH and root can change its snapshots; anybody who may read PATH can list them.
    """


@snapshot.command()
@_path
@click.argument("name", metavar="[NAME]", required=False)
def create(path: Path, name: str | None) -> None:
    """Make a snapshot of PATH, with everything below it. NAME: the time, unless told."""
    place, name = snapshots.place_of(path), name or snapshots.new_name()
    snapshots.create(place, name)
    click.echo(f"see {place.within(name)}")


@snapshot.command("list")
@click.argument("source", metavar="PATH|SOURCE")
@click.option("--json", "as_json", is_flag=True, help="Print it as JSON.")
def list_(source: str, as_json: bool) -> None:
    """Show snapshots and schedules: those of the directory PATH, or all of the cluster SOURCE.

    SPACE is the size of the data that the files have lost since, and that no newer snapshot has.
    """
    place = snapshots.place_of_source(source)
    if place.mount is not None:
        _list_directory(place.path, snapshots.with_space(place), as_json)
        return
    _list_cluster(*place.ask(of_cluster), as_json)


def _list_directory(path: Path, found: Listing, as_json: bool) -> None:
    schedule = next(iter(found.schedules), ScheduleState(0, 0, 0, ""))
    if as_json:
        rows = [_snapshot_json(one) for one in found.snapshots]
        click.echo(json.dumps({"snapshots": rows, **_schedule_json(schedule)}, indent=2))
        return
    if found.snapshots:
        click.echo("\n".join(table([_HEADING, *map(_cells, found.snapshots)])))
    else:
        click.echo(f"{path} has no snapshots; make one:  tidefs snapshot create {path}")
    if found.schedules:
        click.echo(_schedule(schedule))
    if schedule.problem:
        click.echo(f"the schedule cannot run: {schedule.problem}")


def _list_cluster(found: Listing, paths: dict[int, str], as_json: bool) -> None:
    def path(directory: int) -> str:
        return paths.get(directory, f"(inode {directory})")

    listed = sorted(found.snapshots, key=lambda one: path(one.snapshot.directory))
    schedules = sorted(found.schedules, key=lambda one: path(one.directory))
    if as_json:
        told = {
            "snapshots": [
                {"path": path(one.snapshot.directory), **_snapshot_json(one)} for one in listed
            ],
            "schedules": [
                {"path": path(one.directory), **_schedule_json(one)} for one in schedules
            ],
        }
        click.echo(json.dumps(told, indent=2))
        return
    if listed:
        rows = [[on_one_line(path(one.snapshot.directory)), *_cells(one)] for one in listed]
        click.echo("\n".join(table([["PATH", *_HEADING], *rows])))
    else:
        click.echo("the cluster has no snapshots; make one:  tidefs snapshot create PATH")
    if schedules:
        rows = [
            [on_one_line(path(one.directory)), str(one.hourly), str(one.daily), one.problem]
            for one in schedules
        ]
        click.echo("\n".join(["", *table([["SCHEDULE OF", "HOURLY", "DAILY", "PROBLEM"], *rows])]))


def _cells(one: ListedSnapshot) -> list[str]:
    space = "-" if one.held_bytes is None else format_size(one.held_bytes)
    return [on_one_line(shown(one.snapshot.name)), _date(one.snapshot.made_ns), space]


def _snapshot_json(one: ListedSnapshot) -> dict[str, object]:
    made = one.snapshot.made_ns / 10**9
    return {"name": shown(one.snapshot.name), "made": made, "held_bytes": one.held_bytes}


def _schedule_json(one: ScheduleState) -> dict[str, object]:
    return {"hourly": one.hourly, "daily": one.daily, "problem": one.problem}


@snapshot.command()
@_path
@click.option("--hourly", metavar="N", type=_KEPT, help="Keep N hourly snapshots; 0: make none.")
@click.option("--daily", metavar="N", type=_KEPT, help="Keep N daily snapshots; 0: make none.")
def keep(path: Path, hourly: int | None, daily: int | None) -> None:
    """Make snapshots of PATH each hour and each day, and delete all but the last N of each kind.

    The metaservers do that while they run. Times are in UTC. An option that is omitted keeps its
    value. Without any option the schedule ends, and the snapshots stay.
    """
    if hourly is None and daily is None:
        hourly = daily = 0
    done = snapshots.keep(snapshots.place_of(path), hourly, daily)
    click.echo(f"{path}: {_schedule(done.schedule)}")
    if done.deleted:
        click.echo(f"this deletes {count(done.deleted, 'older scheduled snapshot')}")
    if done.is_pending:
        say(f"the schedule has not run yet: `tidefs snapshot list {path}` shows the outcome")
    elif done.schedule.problem:
        raise Failure(
            Exit.WRONG,
            f"the schedule of {path} is set, but cannot run: {done.schedule.problem}. The"
            " metaservers keep trying",
        )


@snapshot.command()
@_path
@click.argument("name", metavar="NAME")
def restore(path: Path, name: str) -> None:
    """Make PATH what it was at the snapshot NAME.

    What is there before is kept in another snapshot, whose name is printed. Nobody should change
    files below PATH meanwhile. Other volumes below it stay as they are. If it is interrupted,
    repeat it.
    """
    place = snapshots.place_of(path)
    check_connected(path)
    snapshots.check_owner(place)
    source, volumes = snapshot_in(path, name), snapshots.other_volumes(place)
    work = Restoring(source, path, volumes, Progress(say, "restored"))
    try:
        found = work.differences()
        if not found:
            click.echo(f"{path} is as it was at {name}")
            return
        RestoreChecks(source, path, volumes).check(found)
    except OSError as error:
        raise Failure(
            Exit.WRONG,
            f"{error.filename or path}: {error.strerror}; nothing was changed: repeat the command"
            " as somebody who can read all of it",
        ) from None
    before = _unused_name(place, f"before-restore-{snapshots.new_name()}")
    snapshots.create(place, before)
    try:
        work.restore(found)
        snapshots.sync(path)
    except OSError as error:
        remedy = _REMEDIES.get(error.errno or 0, "remove the cause")
        raise Failure(
            Exit.WRONG,
            f"{error.filename or path}: {error.strerror}; a part is restored, and what was there is"
            f" in {place.within(before)}: {remedy} and repeat the command, or undo it with"
            f" `tidefs snapshot restore {path} {before}`",
        ) from None
    click.echo(f"{path} is as it was at {name}; what was there is in {place.within(before)}")


def _unused_name(place: snapshots.Place, wanted: str) -> str:
    """Two commands may run in the same second."""
    name, number = wanted, 1
    while place.within(name).exists():
        number += 1
        name = f"{wanted}-{number}"
    return name


@snapshot.command()
@_path
@click.argument("names", metavar="NAME...", nargs=-1, required=True)
def remove(path: Path, names: tuple[str, ...]) -> None:
    """Remove snapshots of PATH. Their space is free soon after."""
    distinct = list(dict.fromkeys(names))
    snapshots.remove(snapshots.place_of(path), distinct)
    click.echo(f"{count(len(distinct), 'snapshot is', 'snapshots are')} removed")


def _schedule(schedule: ScheduleState) -> str:
    kinds = ("hourly", schedule.hourly), ("daily", schedule.daily)
    kept = " and ".join(f"{number} {kind}" for kind, number in kinds if number)
    if not kept:
        return "schedule: none; existing snapshots stay"
    return f"schedule: the last {kept} snapshots are kept, and older ones are deleted"


def _date(time_ns: int) -> str:
    return time.strftime("%Y-%m-%d %H:%M", time.localtime(time_ns // 10**9))


class Progress:
    """Says every second how much is done."""

    def __init__(self, tell: Callable[[str], None], what: str) -> None:
        self._tell = tell
        self._what = what
        self._next_s = time.monotonic() + 1

    def __call__(self, files: int, done_bytes: int) -> None:
        if time.monotonic() >= self._next_s:
            self._next_s = time.monotonic() + 1
            self._tell(f"{self._what} {count(files, 'file')}, {format_size(done_bytes)} ...")
