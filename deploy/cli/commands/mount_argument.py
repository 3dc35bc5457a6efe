"""The argument MOUNT of commands: a mount point, or any path in a mount."""

import click

from ....client.mount.probe import mount_point_or_answering
from ...admin.mounts.call import mount_of


def _mount_point(context: click.Context, parameter: click.Parameter, text: str) -> str:
    text = mount_point_or_answering(text)
    point, inside = mount_of(text)
    return text.rstrip("/") or "/" if inside == "/" else point


mount_argument = click.argument("mount_point", metavar="MOUNT", callback=_mount_point)
