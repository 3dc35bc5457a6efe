"""``tidefs mount --takeover``: replace the client process of an existing mount."""

import os
from contextlib import suppress

import trio

from ...client.mount.process import run_mount
from ...client.mount.request import TakenOver, Takeover
from ...client.mount.takeover.successor import own_mount_on
from ...client.options import MountOptions, given_fields
from ...fs.errors import TideError
from ...fs.process.process import set_up_diagnostics
from ..admin.leader.sources import Source
from ..exits import Exit, Failure, failure_of
from ..local_cluster.cluster_directory import os_failures
from .mount_process import log_of, note, request_for, say, serve_in_background, servers_of, shown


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
                run_mount,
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
    return (
        f"took over {point} ({shown(result.options)}) from process {result.pid};"
        f" calls paused for {result.pause_ms} ms"
    ) + f"\nwarning: {result.warning}" * bool(result.warning)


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
    code, text = Exit(outcome[0]), os.fsdecode(outcome[1:])
    if code is not Exit.OK:
        raise Failure(code, text)
    say(text)
