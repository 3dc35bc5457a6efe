"""What the commands ``semantics``, ``stress`` and ``bench`` share: lists of names, and output."""

import os
import sys
from collections.abc import Collection, Iterable

import click

from ..terminal.exits import Exit, Failure

SEVERAL = "Repeat the option or use commas for several."


def names_in(values: Iterable[str]) -> set[str]:
    """The names in the values of a repeated option, each of which may have commas."""
    return {name.strip() for value in values for name in value.split(",")}


def selected(option: str, noun: str, values: Iterable[str], known: Collection[str]) -> list[str]:
    """The names that an option selects, in the order of ``known``; all if the option is absent.
    Raises Failure for an unknown name."""
    names = names_in(values)
    for name in sorted(names.difference(known)):
        raise Failure(
            Exit.USAGE, f"{option}: there is no {noun} {name!r}; choose from {', '.join(known)}"
        )
    return [name for name in known if name in names or not names]


def show(text: str, *, err: bool = False) -> None:
    """Print text. A closed pipe must not replace the verdict's exit code, or prevent the report."""
    try:
        click.echo(text, err=err)
    except BrokenPipeError:  # the signal module's documentation, "Note on SIGPIPE"
        os.dup2(os.open(os.devnull, os.O_WRONLY), (sys.stderr if err else sys.stdout).fileno())
