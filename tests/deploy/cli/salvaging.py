"""Runs ``tidefs salvage``, and reads the files that it exports."""

import os

from click.testing import CliRunner
from tidefs.deploy.cli.dispatch import tidefs

POINT = "/no/such/point"
LATIN = os.fsdecode(b"-caf\xe9\n")


def salvage(*words):
    return CliRunner().invoke(tidefs, ["salvage", *map(str, words)], catch_exceptions=False)


def files_in(directory):
    found = (path for path in directory.rglob("*") if path.is_file())
    return {str(path.relative_to(directory)): path.read_bytes() for path in found}
