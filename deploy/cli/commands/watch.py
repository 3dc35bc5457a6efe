"""``tidefs watch``: print the changes below a path as they happen."""

import base64
import json
import os
import select
import signal
from contextlib import suppress

import click
import trio

from ....fs.attributes import Kind
from ....fs.errors import Code, TideError
from ....fs.escapes import on_one_line
from ....fs.messages.feed import Event, EventKind
from ...admin.leader.paths import shown
from ...admin.mounts.watching import EstablishedWatch, Wanted, watch_mounted, watch_source
from ...admin.tasks import background
from ...api.connect.urls import is_url
from ...terminal.console import echo
from ...terminal.exits import Exit, Failure
from ..files.file_command import cluster_option, parse_url

STDOUT = 1
PIPE_CHECK_S = 0.5
RETRY_S = 0.5
_TEMPORARY = (Code.TIMED_OUT, Code.NOT_CACHED)
_WIDTH = max(len(kind.label) for kind in EventKind)


@click.command("watch")
@click.argument("places", metavar="[SOURCE] PATH", nargs=-1, required=True)
@click.option(
    "-r", "--recursive", is_flag=True, help="Also watch all subdirectories within the volume."
)
@click.option(
    "--json", "as_json", is_flag=True, help="Print each event as a line of JSON, with its cursor."
)
@click.option(
    "--since",
    metavar="CURSOR",
    help="Begin after the event that has this cursor, or at the cursor with which an earlier watch"
    " began. Default: begin now.",
)
@cluster_option
def watch(
    places: tuple[str, ...], recursive: bool, as_json: bool, since: str | None, cluster: str | None
) -> None:
    """Print the changes that any client makes at PATH, in order, until interrupted.

    PATH is a directory or a file in a mount. After SOURCE, which is the cluster directory or
    metaserver addresses (host:port, comma-separated), PATH starts at the root of the file system,
    and no mount is needed; tidefs://host:port/path and --cluster SOURCE PATH mean the same. The
    events are create, modify, close-write, attrib, delete, move and exchange. Their paths are
    relative to the watched directory. A line on standard error says when the watch is established.
    """
    places_max = 2 if cluster is None else 1
    if len(places) > places_max:
        raise click.UsageError("give PATH, or SOURCE and PATH")
    if len(places) == 1 and (cluster is not None or is_url(places[0])):
        places = parse_url(places[0], cluster)
    wanted = Wanted(places[-1], recursive, since)

    async def follow(established: EstablishedWatch) -> None:
        await _follow(established, wanted.path, as_json=as_json)

    try:
        with suppress(KeyboardInterrupt):
            if len(places) == 2:
                watch_source(places[0], wanted, follow)
            else:
                watch_mounted(wanted, follow)
    except TideError as error:
        raise _failure(error, wanted.path) from None
    except BaseExceptionGroup as group:
        if group.split(KeyboardInterrupt)[1] is not None:
            raise


def _failure(error: TideError, path: str) -> TideError | Failure:
    if error.code is Code.CURSOR_EXPIRED:
        return Failure(Exit.EXPIRED, f"the cursor has expired: {error.detail}")
    if error.code is Code.INVALID:
        return Failure(Exit.USAGE, error.detail)
    if error.data.is_moved:
        return Failure(
            Exit.FAILURE,
            f"{on_one_line(path)}: the volume has moved to another cluster, where no cursor of this"
            " watch is valid: start a new watch, and then scan for missed changes",
        )
    if error.code in (Code.ACCESS_DENIED, Code.STALE_HANDLE):
        return error.copy(f"{on_one_line(path)}: {error.detail}")
    return error


async def _follow(established: EstablishedWatch, path: str, *, as_json: bool) -> None:
    """Print events until a signal arrives or the output is closed."""
    with trio.open_signal_receiver(signal.SIGINT, signal.SIGTERM) as signals:
        for volume in established.excluded:
            echo(f"note: this watch omits {on_one_line(volume)}, which has a feed of its own")
        for referral in established.referrals:
            echo(referral.sentence())
        echo(f"watching {on_one_line(path)} from cursor {established.reader.cursor}")
        async with background() as nursery:

            async def until_signal() -> None:
                await anext(signals)
                nursery.cancel_scope.cancel()

            async def until_closed() -> None:
                while not _is_output_closed():  # noqa: ASYNC110 - trio cannot wait for POLLERR
                    await trio.sleep(PIPE_CHECK_S)
                nursery.cancel_scope.cancel()

            nursery.start_soon(until_signal)
            nursery.start_soon(until_closed)
            await _print_events(established, as_json=as_json)


async def _print_events(established: EstablishedWatch, *, as_json: bool) -> None:
    reader = established.reader
    name = established.name
    is_waiting = False
    while True:
        cursor = reader.cursor
        try:
            events = await reader.read()
        except TideError as error:
            if error.code not in _TEMPORARY:
                raise
            if not is_waiting or reader.cursor != cursor:
                echo("no metaserver answers: the watch continues when the cluster is back")
            is_waiting = True
            await trio.sleep(RETRY_S)
            continue
        is_waiting = False
        wanted = [event for event in events if not name or name in (event.path, event.old_path)]
        text = "".join(f"{_json(event) if as_json else _line(event)}\n" for event in wanted)
        # A thread, so that a slow consumer blocks neither the session nor the signals.
        if text and not await trio.to_thread.run_sync(_write, text, abandon_on_cancel=True):
            return


def _write(text: str) -> bool:
    """Write without a buffer. Returns False if the consumer has closed the pipe."""
    data = memoryview(text.encode())
    try:
        while data:
            select.select([], [STDOUT], [])  # the descriptor may be non-blocking
            # Whole lines, which a pipe takes completely or not at all (pipe(7)).
            end = bytes(data[: select.PIPE_BUF]).rfind(b"\n") + 1 or select.PIPE_BUF
            data = data[os.write(STDOUT, data[:end]) :]
    except BrokenPipeError:
        return False
    except OSError as error:
        raise Failure(Exit.FAILURE, f"standard output: {error.strerror}") from None
    return True


def _is_output_closed() -> bool:
    """A pipe without a reader has the condition POLLERR (poll(2))."""
    poller = select.poll()
    poller.register(STDOUT, 0)
    return bool(poller.poll(0))


def _line(event: Event) -> str:
    end = "/" if event.file_kind is Kind.DIRECTORY else ""
    text = _escaped(event.path) + end
    if event.old_path:
        arrow = "<->" if event.kind is EventKind.EXCHANGE else "->"
        text = f"{_escaped(event.old_path)}{end} {arrow} {text}"
    return f"{event.kind.label:{_WIDTH}} {text}"


def _escaped(path: bytes) -> str:
    """A path on one line, in which a backslash always begins an escape sequence."""
    return on_one_line(shown(path.replace(b"\\", b"\\\\"))).replace("-> ", "-\\x3e ") or "."


def _json(event: Event) -> str:
    row: dict[str, object] = {"event": event.kind.label, **_path("path", event.path)}
    if event.kind in (EventKind.MOVE, EventKind.EXCHANGE):
        row |= _path("old_path", event.old_path)
    row |= {"type": event.file_kind.name.lower().replace("_", "-"), "inode": event.inode}
    marks = {"replaced": event.replaced, "moved": event.is_moved, "implied": event.is_implied}
    row |= {key: value for key, value in marks.items() if value}
    return json.dumps(
        row | {"time_ns": event.time_ns, "session": event.session, "cursor": event.cursor}
    )


def _path(key: str, path: bytes) -> dict[str, str]:
    text = shown(path) or "."
    if not path or text.encode() == path:
        return {key: text}
    return {key: text, f"{key}_base64": base64.b64encode(path).decode()}
