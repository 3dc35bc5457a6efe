"""The parameters and forms of output that many commands have."""

import dataclasses
import json
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Any

import click

from ....fs.errors import TideError
from ....fs.escapes import on_one_line
from ....fs.process.quantities import parse_duration
from ...terminal.exits import Exit, Failure

source_argument = click.argument("source", metavar="SOURCE")
json_option = click.option("--json", "as_json", is_flag=True, help="Print the result as JSON.")
yes_option = click.option(
    "--yes", is_flag=True, help="Agree to the consequences that the command prints, without asking."
)
service_option = click.option(
    "--service",
    is_flag=True,
    help="Run the servers as a systemd service, which starts them at each boot and after a crash."
    " Unless you are root, the command uses sudo to install it; the servers still run as you.",
)


def as_duration(context: click.Context, parameter: click.Parameter, text: str | None) -> int | None:
    """Parse an option into milliseconds."""
    try:
        return None if text is None else parse_duration(text)
    except TideError as error:
        raise click.BadParameter(error.detail) from None


def print_json(value: object) -> None:
    """Print the result of ``--json``."""
    click.echo(json.dumps(value, indent=2))


def print_lines(lines: Iterable[str]) -> None:
    """Print a result on standard output."""
    click.echo("\n".join(lines))


def as_json_fields(result: Any, **keys: str) -> dict[str, Any]:
    """The fields of a result. ``keys``: the JSON key of each field whose name differs."""
    return {keys.get(name, name): value for name, value in dataclasses.asdict(result).items()}


@contextmanager
def file_errors(consequence: str) -> Iterator[None]:
    """Convert an OSError to a Failure that names the file, the cause and the consequence."""
    try:
        yield
    except OSError as error:
        name = on_one_line(str(error.filename2 or error.filename or ""))
        cause = f"{error.strerror or error}; {consequence}"
        raise Failure(Exit.FAILURE, f"{name}: {cause}" if name else cause) from None
