"""The ``tidefs`` command: dispatches to subcommands, importing each module on demand."""

from importlib import import_module
from typing import Any

import click

from .. import __version__
from ..client.mount.sd_notify import extend_while_starting
from ..fs.errors import TideError
from .exits import Exit, Failure, failure_of, first_error, table

PACKAGE = __name__.rpartition(".")[0]

COMMANDS = {
    "mount": (".commands.mount", "Mount a file system: tidefs mount SOURCE MOUNTPOINT"),
    "umount": (
        ".commands.umount",
        "Unmount a file system, after flushing all writes to the servers",
    ),
    "up": (".commands.up", "Create or start a cluster on this machine"),
    "down": (".commands.down", "Stop a cluster on this machine"),
    "status": (".commands.status", "Show servers, free space, replication and health checks"),
    "fsck": (
        ".commands.fsck",
        "Check metadata, replicas and checksums online, and optionally repair them",
    ),
    "cluster": (
        ".commands.cluster",
        "Show the metaserver group; add, remove or replace members",
    ),
    "maintenance": (
        ".commands.maintenance",
        "Take servers down for a limited time without re-replication",
    ),
    "backup": (
        ".commands.backup",
        "Back up the files or the metadata of a cluster, or restore them",
    ),
    "access": (".commands.access", "Secure a cluster with mutual TLS; grant and revoke access"),
    "invite": (".commands.invite", "Invite another machine to run servers of a cluster"),
    "join": (
        ".commands.invite",
        "Join a cluster with an invitation, and start servers on this machine",
    ),
    "volume": (
        ".commands.volume",
        "Manage volumes: subtrees with a quota, a replica count and a mode",
    ),
    "quota": (".commands.quota", "Limit the bytes and files of users and groups in a volume"),
    "snapshot": (
        ".commands.snapshot",
        "Create, schedule, restore and remove snapshots of directories",
    ),
    "trash": (".commands.trash", "List, restore and purge deleted files"),
    "changes": (".commands.changes", "Show what has changed since a snapshot, for backups"),
    "watch": (".commands.watch", "Print the changes that any client makes, as they happen"),
    "ls": (".commands.ls", "List directories, without a mount"),
    "cat": (".commands.cat", "Write files to standard output, without a mount"),
    "cp": (".commands.cp", "Copy files to, from or within a cluster, without a mount"),
    "du": (".commands.du", "Show the size of a directory tree, without walking it"),
    "locks": (".commands.locks", "List file locks, their holders and their waiters"),
    "clients": (".commands.clients", "List the clients of a cluster, or evict one"),
    "stats": (".commands.stats", "Show the request counts and cache hit rates of a mount"),
    "top": (".commands.top", "Show operations, bytes and latency by client and by volume, live"),
    "dashboard": (".commands.dashboard", "Show a cluster in a web browser"),
    "why": (
        ".commands.why",
        "Show what a mount has cached about a file, and how long that is valid",
    ),
    "disconnect": (
        ".commands.connection",
        "Take a mount in mode coda offline",
    ),
    "reconnect": (
        ".commands.connection",
        "Reconnect a mount in mode coda, and reintegrate its offline changes",
    ),
    "hoard": (
        ".commands.hoard",
        "Select the files that a mount in mode coda caches for offline use",
    ),
    "conflicts": (
        ".commands.conflicts",
        "List and resolve conflicts between offline and remote changes",
    ),
    "salvage": (".commands.salvage", "List and export unsent work from the local cache"),
    "semantics": (
        ".commands.semantics",
        "Test what each consistency mode guarantees, on a running cluster",
    ),
    "bench": (".commands.bench", "Measure the speed of any file system, or compare two"),
    "stress": (
        ".commands.stress",
        "Run workloads under injected faults, and check that all guarantees hold",
    ),
    "csi": (".commands.csi", "Run the CSI driver, which provides volumes to Kubernetes"),
    "install-helpers": (
        ".commands.install_helpers",
        "Install the helpers for mount(8) and /etc/fstab, or a systemd service",
    ),
    "chunkserver": (
        ".commands.chunkserver",
        "Show chunkservers; add, drain or remove them; --config FILE: run one in the foreground",
    ),
    "disk": (".commands.disk", "Show the disks of chunkservers; add, drain or remove them"),
    "pod": (".commands.pod", "Prepare a pod of the Helm chart; run by its init containers"),
    "metaserver": ("..metaserver.server", "Run one metaserver in the foreground"),
}
"""The module of each subcommand and its summary, so that ``tidefs --help`` imports no module."""
SERVER = "chunkserver", "..chunkserver.server"
"""With --config, this command runs a server and imports only what the server needs."""


class Commands(click.Group):
    """A group that finds its subcommands in ``COMMANDS``."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        """Return the subcommand names in the order of the help text."""
        return list(COMMANDS)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Import and return the named subcommand, or None if it is unknown."""
        return _command(cmd_name, COMMANDS[cmd_name][0]) if cmd_name in COMMANDS else None

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Return the subcommand that ``args`` begins with, and the remaining arguments."""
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
            raise failure_of(error) from error
        except BaseExceptionGroup as group:
            if found := first_error(group):
                raise (found if isinstance(found, Failure) else failure_of(found)) from group
            raise
        except KeyboardInterrupt:
            raise Failure(Exit.INTERRUPTED, "interrupted") from None

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the list of subcommands for ``--help``."""
        with formatter.section("Commands"):
            formatter.write_dl([(name, line) for name, (_, line) in COMMANDS.items()])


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
    tidefs mount ./tide ./mnt     create a file system in ./tide and mount it
    tidefs umount ./mnt           unmount it

    `tidefs COMMAND --help` explains each command.
    """


def main() -> None:
    """Run the command line, and exit with one of the exit codes."""
    tidefs()
