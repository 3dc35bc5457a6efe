"""The ``tidefs`` command: dispatches to subcommands, importing each module on demand."""

import sys
from importlib import import_module
from typing import Any

import click

from ... import __version__
from ...client.mount.sd_notify import extend_while_starting
from ...fs.errors import CHECK_CLUSTER, Code, TideError, first_error
from ..terminal.exits import Exit, Failure, failure_of, table
from .start_up import begin_imports, end_imports

PACKAGE = __name__.rpartition(".")[0]

WITH_STATE_DIRECTORY = (
    "mount",
    "umount",
    "status",
    "disconnect",
    "reconnect",
    "conflicts",
    "salvage",
)
"""The commands that must find this user's files even if a mount covers the home directory."""

SECTIONS = {
    "Main uses": {
        "mount": "Mount a file system: tidefs mount SOURCE MOUNTPOINT",
        "semantics": "Compare sequential, close-to-open and session semantics",
        "stress": "Run workloads under injected faults, and check that all guarantees hold",
        "crash-test": "Check a program's files in each state that a crash could leave",
    },
    "Mounts": {
        "umount": "Unmount a file system, after flushing all writes to the servers",
        "stats": "Show the request counts and cache hit rates of a mount",
        "why": "Show what a mount has cached about a file, and how long that is valid",
        "bench": "Measure the speed of any file system, or compare two",
        "install-helpers": "Install the helpers for mount(8) and /etc/fstab, or a systemd service",
    },
    "Offline work": {
        "disconnect": "Take a mount in mode coda offline",
        "reconnect": "Reconnect a mount in mode coda, and reintegrate its offline changes",
        "hoard": "Select the files that a mount in mode coda caches for offline use",
        "conflicts": "List and resolve conflicts between offline and remote changes",
        "salvage": "List and export unsent work from the local cache",
    },
    "Files": {
        "ls": "List directories, without a mount",
        "cat": "Write files to standard output, without a mount",
        "cp": "Copy files to, from or within a cluster, without a mount",
        "du": "Show the size of a directory tree, without walking it",
        "watch": "Print the changes that any client makes, as they happen",
    },
    "Volumes, snapshots and backups": {
        "volume": "Manage volumes: subtrees with a quota, a replica count and a mode",
        "quota": "Limit the bytes and files of users and groups in a volume",
        "snapshot": "Create, schedule, restore and remove snapshots of directories",
        "clone": "Create a writable copy of a directory tree, without copying its data",
        "trash": "List, restore and purge deleted files",
        "versions": "List and restore the earlier versions of a file",
        "changes": "Show what has changed since a snapshot, for backups",
        "backup": "Back up the files or the metadata of a cluster, or restore them",
        "mirror": "Maintain a standby copy of the volumes on a second cluster",
    },
    "Servers of this machine": {
        "up": "Create or start a cluster on this machine",
        "down": "Stop a cluster on this machine",
        "restart": "Restart the servers of this machine, one at a time",
    },
    "Servers": {
        "access": "Grant, limit and revoke the access of machines",
        "user": "Manage the users and groups of a cluster",
        "invite": "Print the command with which other machines join a cluster",
        "join": "Join a cluster with an invitation, and start servers on this machine",
        "retire": "Remove a machine, live or dead, with all its servers",
        "cluster": "Show the metaserver group; add, remove or replace members",
        "metaserver": "Run one metaserver in the foreground",
        "chunkserver": "Show, add, drain or remove chunkservers; with --config FILE, run one",
        "disk": "Show the disks of chunkservers; add, drain or remove them",
        "maintenance": "Take servers down for a limited time without re-replication",
    },
    "Monitoring": {
        "status": "Show servers, free space, replication and health checks",
        "top": "Show operations, bytes and latency by client and by volume, live",
        "dashboard": "Show a cluster in a web browser",
        "clients": "List the clients of a cluster, or evict one",
        "locks": "List file locks, their holders and their waiters",
        "fsck": "Check metadata, replicas and checksums online, and optionally repair them",
    },
    "Kubernetes": {
        "csi": "Run the CSI driver, which provides volumes to Kubernetes",
        "pod": "Prepare a pod of the Helm chart; run by its init containers",
    },
}
"""The summary of each subcommand, so that ``tidefs --help`` imports no module."""
COMMANDS = {name: line for section in SECTIONS.values() for name, line in section.items()}
MODULES = {
    "join": ".commands.invite",
    "crash-test": ".commands.crash_test",
    "disconnect": ".commands.connection",
    "reconnect": ".commands.connection",
    "install-helpers": ".commands.install_helpers",
    "metaserver": "...metaserver.server",
}
"""The subcommands that are not in ``commands/NAME.py``."""
SERVER = "chunkserver", "...chunkserver.server"
"""With --config, this command runs a server and imports only what the server needs."""
REMEDIES = {
    Code.DISCONNECTED: CHECK_CLUSTER,
    Code.MALFORMED: "check the address or the file that you gave",
}
WRONG_PORT_REMEDY = "give the port of a metaserver, which `tidefs status DIR` shows"


class Commands(click.Group):
    """A group that finds its subcommands in ``COMMANDS``."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        """Return the subcommand names in the order of the help text."""
        return list(COMMANDS)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Import and return the named subcommand, or None if it is unknown."""
        module = MODULES.get(cmd_name, f".commands.{cmd_name}")
        return _command(cmd_name, module) if cmd_name in COMMANDS else None

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Return the subcommand that ``args`` begins with, and the remaining arguments."""
        if args[0] not in COMMANDS and not ctx.resilient_parsing:
            from difflib import get_close_matches  # noqa: PLC0415 - only this error needs it

            if names := " or ".join(map(repr, get_close_matches(args[0], COMMANDS, n=2))):
                ctx.fail(f"No such command {args[0]!r}. Did you mean {names}?")
        options = [word.partition("=")[0] for word in args[1:]]
        if args[0] == SERVER[0] and "--config" in options:
            return args[0], _command(*SERVER), args[1:]
        if args[0] == "mount" and "--foreground" in options:
            extend_while_starting()
        return super().resolve_command(ctx, args)

    def invoke(self, ctx: click.Context) -> Any:
        """Run the subcommand, and convert its errors to a message and an exit code."""
        try:
            return super().invoke(ctx)
        except TideError as error:
            raise _with_remedy(error) from error
        except BaseExceptionGroup as group:
            first = first_error(group)
            (_, unexpected) = group.split((TideError, Failure))
            if unexpected is None and isinstance(first, TideError | Failure):
                raise _with_remedy(first) from group
            raise
        except PermissionError as error:
            if error.filename is None:
                raise
            message = f"{error.filename}: {error.strerror}; check its permissions"
            raise Failure(Exit.MISSING_PREREQUISITE, message) from None
        except ModuleNotFoundError as error:
            message = (
                f"{error}, so this installation is incomplete: install TideFS again; in a clone,"
                " run `pip install -e .`"
            )
            raise Failure(Exit.MISSING_PREREQUISITE, message) from None
        except KeyboardInterrupt:
            raise Failure(Exit.INTERRUPTED, "interrupted") from None

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the list of subcommands for ``--help``."""
        width = max(map(len, COMMANDS))
        for title, section in SECTIONS.items():
            with formatter.section(title):
                formatter.write_dl([(name.ljust(width), line) for name, line in section.items()])


def _with_remedy(error: TideError | Failure) -> Failure:
    """The errors of the network name only their cause."""
    failure = failure_of(error)
    if not isinstance(error, TideError):
        return failure
    remedy = WRONG_PORT_REMEDY if error.data.is_other_server else REMEDIES.get(error.code)
    return Failure(Exit(failure.exit_code), f"{failure.message}; {remedy}") if remedy else failure


def _command(name: str, module_name: str) -> click.Command:
    """Import a module and return its click command with the given name."""
    module = import_module(module_name, PACKAGE)
    for value in vars(module).values():
        if isinstance(value, click.Command) and value.name == name:
            return value
    raise AssertionError(f"{module.__name__} has no command {name}")


@click.command(
    cls=Commands,
    epilog="\b\nExit codes:\n" + table(),
    context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100},
)
@click.version_option(__version__, prog_name="tidefs", message="%(prog)s %(version)s")
def tidefs() -> None:
    """TideFS is a distributed file system that you mount with one command.

    \b
    mkdir ./mnt
    tidefs mount ./tide ./mnt     create a file system in ./tide and mount it
    tidefs umount ./mnt           unmount it

    `tidefs COMMAND --help` explains each command.
    """
    context = click.get_current_context()
    if context.invoked_subcommand in WITH_STATE_DIRECTORY:
        from ...client.mount.covering import below_own_mounts  # noqa: PLC0415 - for a fast start

        context.with_resource(below_own_mounts())
    end_imports()  # click has resolved the subcommand, and runs it next


def run() -> None:
    """Run the command line, and exit with one of the exit codes."""
    begin_imports(sys.argv[1:])
    try:
        tidefs()
    finally:
        end_imports()  # if no subcommand ran
