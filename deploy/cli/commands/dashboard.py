"""``tidefs dashboard``: shows a cluster in a web browser."""

from functools import partial
from importlib.util import find_spec

import click
import trio

from ...admin.leader.sources import HELP
from ...admin.library_errors import command_errors
from ...terminal.console import echo
from ...terminal.exits import Exit, Failure
from .common import source_argument

PORT = 8433
PACKAGES = ("hypercorn", "starlette")


@click.command(
    help="Show a cluster in a web browser, until interrupted.\n\n"
    "The command listens on 127.0.0.1, and prints a URL that contains a secret. Anyone who has the"
    " URL and reaches the port can read all files that the access of this machine reaches. From"
    " another machine, forward the port with `ssh -L`. The command needs the extra `dashboard`."
    f"\n\nSOURCE is {HELP}."
)
@source_argument
@click.option(
    "--port",
    type=click.IntRange(0, 65535),
    metavar="PORT",
    help=f"The port to listen on; 0 selects a free port. Default: {PORT}, or a free port if that"
    " one is in use.",
)
@click.option(
    "--allow-changes",
    is_flag=True,
    help="Allow changes to volumes and quotas, evictions and restores. Default: read-only.",
)
def dashboard(source: str, port: int | None, allow_changes: bool) -> None:
    """Print the URL on standard output, and serve."""
    if missing := [name for name in PACKAGES if find_spec(name) is None]:
        raise Failure(
            Exit.MISSING_PREREQUISITE,
            f"the dashboard needs {' and '.join(missing)}: pip install 'tidefs[dashboard]'",
        )
    from ...dashboard import server  # noqa: PLC0415 - needs the extra

    def announce(url: str) -> None:
        rights = "allows changes" if allow_changes else "is read-only"
        echo(f"The dashboard {rights}. Open this URL, and keep it secret; Ctrl-C stops the server.")
        click.echo(url)

    with server.listen(port, PORT) as listener, command_errors():
        trio.run(
            partial(server.run, source, listener, allow_changes=allow_changes, on_ready=announce)
        )
