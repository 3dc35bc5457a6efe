"""``tidefs hoard``: which files a mount in mode coda keeps for the time without servers."""

import json

import click
import trio
from msgspec.structs import asdict

from ...fs.errors import Code, TideError
from ...fs.limits import HOARD_PRIORITY_MAX
from ...fs.messages.mount import (
    AddToHoard,
    GetWalk,
    HoardLine,
    ListHoard,
    ListMissing,
    RemoveFromHoard,
    StartWalk,
    Walk,
)
from ...fs.process.quantities import format_size
from ..admin.connection_words import duration
from ..admin.mount_call import mount_of
from ..admin.mount_client import MountClient, with_mount
from ..console import count, say, table
from ..exits import Exit, Failure
from .mount_argument import mount_argument

PRIORITY_DEFAULT = 100
POLL_S = 0.2
REPORT_EACH = 10
"""One poll in so many may report the progress: every two seconds."""

_path = click.argument("path", metavar="PATH")
_as_json = click.option("--json", "as_json", is_flag=True, help="Print it as JSON.")


@click.group("hoard")
def hoard() -> None:
    """Say which files a mount in mode coda always keeps on this machine.

    They can then be used when no server answers. Everything else is there only if it was used
    lately.
    """


@hoard.command("add", short_help="Keep a file or directory on this machine")
@_path
@click.option("--recursive", is_flag=True, help="With everything below it, also what comes later.")
@click.option(
    "--priority",
    type=click.IntRange(1, HOARD_PRIORITY_MAX),
    default=PRIORITY_DEFAULT,
    show_default=True,
    help="A higher one is fetched first, and preferred if the cache is too small for all.",
)
def add(path: str, recursive: bool, priority: int) -> None:
    """Keep PATH, which is in a mount, on this machine. It need not exist yet."""
    point, inside = mount_of(path)

    async def work(mount: MountClient) -> None:
        await mount.ask(AddToHoard(inside, priority, recursive))

    with_mount(point, work)
    what = "everything below it" if recursive else "nothing below it"
    click.echo(f"{path} is kept on this machine, and {what} (priority {priority})")
    click.echo(f"fetch it now with: tidefs hoard walk {point}")


@hoard.command("remove", short_help="Keep it no more than other files")
@_path
def remove(path: str) -> None:
    """Take PATH off the list. What is on this machine stays until the room is needed."""
    point, inside = mount_of(path)

    async def work(mount: MountClient) -> None:
        await mount.ask(RemoveFromHoard(inside))

    try:
        with_mount(point, work)
    except TideError as error:
        if error.code is not Code.NO_ENTRY:
            raise
        raise Failure(
            Exit.WRONG, f"{path} is not on the list: tidefs hoard list {point} shows it"
        ) from None
    click.echo(f"{path} is kept no more than other files")


@hoard.command("list", short_help="Show the list")
@mount_argument
@_as_json
def list_all(mount_point: str, as_json: bool) -> None:
    """Show what is kept, the highest priority first."""

    async def work(mount: MountClient) -> list[HoardLine]:
        found: list[HoardLine] = []
        while True:
            part = await mount.ask(ListHoard(len(found)))
            found += part.lines
            if part.end:
                return found

    lines = with_mount(mount_point, work)
    if as_json:
        click.echo(json.dumps({"hoard": [asdict(one) for one in lines]}, indent=2))
    elif not lines:
        click.echo(f"nothing is on the list; add a path with: tidefs hoard add {mount_point}/PATH")
    else:
        rows = [[str(one.priority), "yes" if one.recursive else "no", one.path] for one in lines]
        click.echo("\n".join(table([["PRIORITY", "RECURSIVE", "PATH"], *rows])))


@hoard.command("walk", short_help="Fetch now what is missing or out of date")
@mount_argument
@_as_json
def walk(mount_point: str, as_json: bool) -> None:
    """Fetch everything on the list that is missing or out of date.

    The mount does so regularly by itself. The exit code is 1 if something is still missing.
    """
    _finish(mount_point, fetch=True, as_json=as_json)


@hoard.command("status", short_help="Show what would be missing if no server answered now")
@mount_argument
@_as_json
def status(mount_point: str, as_json: bool) -> None:
    """Show what would be missing if no server answered from now on. The exit code is 1 if something
    would.

    A connected mount compares with the servers. Any other says when it last did.
    """
    _finish(mount_point, fetch=False, as_json=as_json)


def _finish(mount_point: str, *, fetch: bool, as_json: bool) -> None:
    """Walk to the end, print what was found, and exit."""

    async def work(mount: MountClient) -> tuple[Walk, list[str]]:
        return await _walk(mount, fetch=fetch)

    found, missing = with_mount(mount_point, work)
    if found.trouble:
        raise Failure(Exit.WRONG, f"{mount_point}: {found.trouble}")
    if as_json:
        click.echo(json.dumps({**asdict(found), "missing": missing}, indent=2))
    else:
        if fetch:
            size = format_size(found.fetched_bytes)
            click.echo(f"{count(found.fetched, 'file')} fetched ({size})")
        click.echo("\n".join(_lines(found, missing)))
        click.echo(_freshness(found, mount_point))
        if missing and not fetch:
            click.echo(f"fetch them with: tidefs hoard walk {mount_point}")
    click.get_current_context().exit(Exit.WRONG if missing else Exit.OK)


async def _walk(mount: MountClient, *, fetch: bool) -> tuple[Walk, list[str]]:
    found, polls = await mount.ask(StartWalk(fetch)), 0
    while found.running:
        await trio.sleep(POLL_S)
        found = await mount.ask(GetWalk())
        polls += 1
        if polls % REPORT_EACH == 0:
            size = format_size(found.fetched_bytes)
            fetched = f"{count(found.fetched, 'file')} fetched so far ({size})"
            say(f"{fetched} ..." if fetch else f"{found.objects:,} checked so far ...")
    missing: list[str] = []
    while True:
        part = await mount.ask(ListMissing(len(missing)))
        missing += part.paths
        if part.end:
            return found, missing


def _freshness(found: Walk, mount_point: str) -> str:
    """How old the knowledge is on which the result rests."""
    if found.current:
        return "compared with the servers just now"
    if found.checked_ns is None:
        return (
            "the mount runs an older release, which does not say when it compared with the servers;"
            f" only tidefs hoard walk {mount_point} makes it compare"
        )
    if not found.checked_ns:
        return "this list was not compared with the servers yet: changes by others may be missing"
    when = "at an unknown time (the clock was set back)"
    if found.age_ms is not None:
        when = f"{duration(found.age_ms)} ago"
    older = f"; {count(found.outdated, 'file')} had a newer version then" if found.outdated else ""
    return f"last compared with the servers {when}{older}: later changes by others may be missing"


def _lines(found: Walk, missing: list[str]) -> list[str]:
    """What is here, and what is not."""
    objects = f"{count(found.objects, 'file or directory', 'files and directories')}"
    known = f"{objects} on the list ({format_size(found.bytes)})"
    if not missing:
        return [f"{known}: all can be used without servers"]
    return [f"{known}; missing on this machine:", *(f"  {line}" for line in missing)]
