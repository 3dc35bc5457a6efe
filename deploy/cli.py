"""The ``tidefs`` command: its subcommands by name. Each module is imported when it is needed."""

from importlib import import_module
from typing import Any

import click

from .. import __version__
from ..fs.errors import TideError
from .exits import Exit, Failure, failure_of, first_error, table

PACKAGE = __name__.rpartition(".")[0]

COMMANDS = {
    "mount": (".commands.mount", "Mount a file system: tidefs mount SOURCE MOUNTPOINT"),
    "umount": (
        ".commands.umount",
        "Unmount a file system, after everything is written to the servers",
    ),
    "up": (".commands.up", "Start a cluster on this machine, stored in a folder"),
    "down": (".commands.down", "Stop a cluster on this machine"),
    "status": (".commands.status", "Show servers, free space, missing copies and problems"),
    "fsck": (
        ".commands.fsck",
        "Check names, counters, copies and checksums while files are used; --repair",
    ),
    "cluster": (
        ".commands.cluster",
        "Show the group of metaservers; add, remove or replace members",
    ),
    "maintenance": (
        ".commands.maintenance",
        "Take servers down for a limited time without re-replication",
    ),
    "backup": (".commands.backup", "Save the metadata of a cluster to a file, or restore it"),
    "access": (".commands.access", "Let other machines use a cluster, and nobody else"),
    "invite": (".commands.invite", "Invite another machine to have servers of a cluster"),
    "join": (".commands.invite", "Have servers of another machine's cluster on this one"),
    "volume": (".commands.volume", "Manage volumes: directories with a quota, copies and a mode"),
    "quota": (".commands.quota", "Limit the bytes and files of users and groups in a volume"),
    "snapshot": (".commands.snapshot", "Keep directories as they are: .snapshots/NAME"),
    "trash": (".commands.trash", "List, restore and purge deleted files"),
    "changes": (".commands.changes", "Show what has changed since a snapshot, for backups"),
    "du": (".commands.du", "Show the size of a directory tree, without walking it"),
    "locks": (".commands.locks", "Show who holds file locks, and who waits for them"),
    "clients": (".commands.clients", "List the clients of a cluster, or evict one"),
    "stats": (".commands.stats", "Show the requests of a mount and its cache hits; --watch"),
    "top": (".commands.top", "Show operations, bytes and latency by client and by volume, live"),
    "why": (
        ".commands.why",
        "Show what a mount has cached about a file, and how long that is valid",
    ),
    "disconnect": (
        ".commands.connection",
        "Let a mount in mode coda work without its servers",
    ),
    "reconnect": (
        ".commands.connection",
        "Let it use them again, and send what was changed meanwhile; --plan",
    ),
    "hoard": (".commands.hoard", "Say which files a mount in mode coda always keeps here"),
    "conflicts": (
        ".commands.conflicts",
        "Show and resolve what was changed here and elsewhere at the same time",
    ),
    "salvage": (".commands.salvage", "List and export unsent work, without servers or access"),
    "semantics": (
        ".commands.semantics",
        "Test what each consistency mode guarantees, on a running cluster",
    ),
    "install-helpers": (
        ".commands.install_helpers",
        "Make TideFS known to mount(8), umount(8) and /etc/fstab; --systemd: write a service",
    ),
    "chunkserver": (
        ".commands.chunkserver",
        "Show chunkservers; add, drain or remove them; --config FILE: run one in the foreground",
    ),
    "disk": (".commands.disk", "Show the disks of chunkservers; add, drain or remove them"),
    "metaserver": ("..metaserver.server", "Run one metaserver in the foreground"),
}
"""The module of each subcommand, and its line in ``tidefs --help``, which imports none."""
SERVER = "chunkserver", "..chunkserver.server"
"""With --config this command is a server, and imports nothing that servers do not need."""


class Commands(click.Group):
    """A group that finds its subcommands in ``COMMANDS``."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        """All names, in the order of the help text."""
        return list(COMMANDS)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """The click command with this name in its module."""
        return _command(cmd_name, COMMANDS[cmd_name][0]) if cmd_name in COMMANDS else None

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """The command that these words begin with, and the rest of them."""
        options = [word.partition("=")[0] for word in args[1:]]
        if args[0] == SERVER[0] and "--config" in options:
            return args[0], _command(*SERVER), args[1:]
        return super().resolve_command(ctx, args)

    def invoke(self, ctx: click.Context) -> Any:
        """Run the subcommand; errors become a sentence and an exit code."""
        try:
            return super().invoke(ctx)
        except TideError as error:
            raise failure_of(error) from error
        except BaseExceptionGroup as group:
            if found := first_error(group):
                raise failure_of(found) from group
            raise
        except KeyboardInterrupt:
            raise Failure(Exit.INTERRUPTED, "interrupted") from None

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """The list in ``--help``."""
        with formatter.section("Commands"):
            formatter.write_dl([(name, line) for name, (_, line) in COMMANDS.items()])


def _command(name: str, module_name: str) -> click.Command:
    """The click command with this name in a module."""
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
    tidefs mount ./tide ./mnt     create a file system in ./tide and mount it
    tidefs umount ./mnt           unmount it

    `tidefs COMMAND --help` explains each command.
    """


def main() -> None:
    """Run the command line, and exit with one of the exit codes."""
    tidefs()
