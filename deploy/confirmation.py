"""Asks for confirmation before an irreversible step."""

import sys
from collections.abc import Sequence

import click

from .console import echo
from .exits import Exit, Failure


def confirm(consequences: Sequence[str], *, yes: bool, question: str = "Continue?") -> None:
    """Print the consequences, and return if the user agrees; otherwise Failure."""
    for line in consequences:
        echo(line)
    if yes:
        return
    if not sys.stdin.isatty():
        raise Failure(Exit.USAGE, "nothing was changed: repeat the command with --yes to agree")
    if not click.confirm(question, err=True):
        raise Failure(Exit.FAILURE, "nothing was changed")
