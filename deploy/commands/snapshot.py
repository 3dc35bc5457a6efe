"""``tidefs snapshot``: directories as they were."""

import json
import time
from collections.abc import Callable
from pathlib import Path

import click

from ...fs.process.quantities import format_size
from ...fs.replicated_limits import SCHEDULED_MAX
from ..admin import snapshots
from ..admin.paths import shown
from ..admin.restoring import Restoring, snapshot_in
from ..console import count, say, table
from ..exits import Exit, Failure

_path = click.argument("path", metavar="PATH", type=click.Path(path_type=Path))


@click.group("snapshot")
def snapshot() -> None:
    """Keep directories as they are at this moment.

    PATH is a directory in a mount. What is in its snapshots can be read at PATH/.snapshots/NAME, on
    each mount. A snapshot takes no time, and only the room of what is changed after it.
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
@_path
@click.option("--json", "as_json", is_flag=True, help="Print it as JSON.")
def list_(path: Path, as_json: bool) -> None:
    """Show the snapshots of PATH, the oldest first."""
    found = snapshots.listed(snapshots.place_of(path))
    hourly, daily = snapshots.kept(found)
    if as_json:
        rows = [{"name": shown(one.name), "made": one.made_ns / 10**9} for one in found.snapshots]
        click.echo(json.dumps({"snapshots": rows, "hourly": hourly, "daily": daily}, indent=2))
        return
    if found.snapshots:
        lines = [[shown(one.name), _date(one.made_ns)] for one in found.snapshots]
        click.echo("\n".join(table([["NAME", "MADE"], *lines])))
    else:
        click.echo(f"{path} has no snapshots; make one:  tidefs snapshot create {path}")
    if hourly or daily:
        click.echo(_schedule(hourly, daily))


@snapshot.command()
@_path
@click.option("--hourly", metavar="N", type=click.IntRange(0, SCHEDULED_MAX), default=0)
@click.option("--daily", metavar="N", type=click.IntRange(0, SCHEDULED_MAX), default=0)
def keep(path: Path, hourly: int, daily: int) -> None:
    """Make snapshots of PATH each hour and each day, and keep the last N of each kind.

    The metaservers do that while they run. Times are in UTC. Without both options it ends, and the
    snapshots stay.
    """
    snapshots.keep(snapshots.place_of(path), hourly, daily)
    click.echo(f"{path}: {_schedule(hourly, daily)}")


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
    source, volumes = snapshot_in(path, name), snapshots.other_volumes(place)
    work = Restoring(source, path, volumes, Progress(say, "restored"))
    try:
        found = work.differences()
    except OSError as error:
        raise Failure(
            Exit.WRONG,
            f"{error.filename or path}: {error.strerror}; nothing was changed: repeat the command"
            " as somebody who can read all of it",
        ) from None
    if not found:
        click.echo(f"{path} is as it was at {name}")
        return
    work.check_room(found)
    before = f"before-restore-{snapshots.new_name()}"
    snapshots.create(place, before)
    try:
        work.restore(found)
    except OSError as error:
        raise Failure(
            Exit.WRONG,
            f"{error.filename or path}: {error.strerror}; a part is restored: repeat the command,"
            f" or undo it with `tidefs snapshot restore {path} {before}`",
        ) from None
    click.echo(f"{path} is as it was at {name}; what was there is in {place.within(before)}")


@snapshot.command()
@_path
@click.argument("names", metavar="NAME...", nargs=-1, required=True)
def remove(path: Path, names: tuple[str, ...]) -> None:
    """Remove snapshots of PATH. Their room is free soon after."""
    snapshots.remove(snapshots.place_of(path), list(names))
    click.echo(f"{count(len(names), 'snapshot is', 'snapshots are')} removed")


def _schedule(hourly: int, daily: int) -> str:
    parts = [
        f"{number} {kind}" for kind, number in (("hourly", hourly), ("daily", daily)) if number
    ]
    return f"snapshots that are made by schedule, and kept: {' and '.join(parts) or 'none'}"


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
