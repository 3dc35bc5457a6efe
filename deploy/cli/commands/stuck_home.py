"""Keeps a command from waiting for a mount that has this user's directories inside it."""

import os

import click

from ....client.fuse.mountinfo import first_mount_on
from ....client.mount.covering import user_directories
from ....client.mount.probe import StuckMountError, check_answers
from ....fs.covered_directory import descriptor_of, kept_reachable
from ...terminal.console import echo

_SUBSTITUTE = "/proc/self/fdinfo"
"""A directory in which none of the user's files exists, or can be created."""


def skip_stuck_directories() -> None:
    """For the rest of the command, do without the directories whose mount does not answer."""
    for path in user_directories(None):
        mount = first_mount_on(path)
        if mount is None or descriptor_of(mount.point) is not None:
            continue
        try:
            check_answers(path)
        except StuckMountError as stuck:
            echo(f"warning: continuing without the files in {mount.point}: {stuck.detail}")
            substitute = kept_reachable(mount.point, os.open(_SUBSTITUTE, os.O_PATH))
            click.get_current_context().with_resource(substitute)
