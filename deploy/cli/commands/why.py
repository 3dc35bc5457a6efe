"""``tidefs why``: show what a mount has cached about a file, and why the cache is valid."""

import json
from typing import Any

import click

from ....client.modes import mode_named
from ....fs.process.quantities import Precision, format_duration
from ...admin.mounts.attributes import WHY, read_json
from ...terminal.console import count, shell_word
from .common import json_option


@click.command()
@click.argument("path", metavar="PATH")
@json_option
def why(path: str, as_json: bool) -> None:
    """Show what a mount has cached about a file, and why and how long the cache is valid.

    PATH is a file or directory in a mount.
    """
    found = read_json(path, WHY)
    click.echo(json.dumps(found, indent=2) if as_json else "\n".join(lines(path, found)))


def lines(path: str, found: dict[str, Any]) -> list[str]:
    """Format the mount's report as text."""
    own = f" ({found['mode_set']} is set for it)" if found.get("mode_set") else ""
    return [
        f"{path}: inode {found['inode']}, mode {found['mode']}{own}",
        f"  attributes  {_attributes(found['attributes'])}",
        f"  bytes       {_bytes(found['bytes'])}",
        f"  locks       {'held by this mount' if found['locked'] else 'none of this mount'}",
        f"  fresh       {mode_named(found['mode']).fresh}",
        *_offline_lines(path, found.get("without_servers")),
    ]


def _offline_lines(path: str, values: dict[str, Any] | None) -> list[str]:
    """Describe whether the file is available offline, if the mode supports offline work."""
    if values is None:
        return []
    if values["usable"]:
        return ["  offline     available"]
    return [
        f"  offline     not available: this machine lacks {values['missing']};",
        f"              `tidefs hoard add {shell_word(path)}` caches it for offline use",
    ]


def _attributes(values: dict[str, Any]) -> str:
    versions = f"change {values['change']}, data version {values['data_version']}"
    seen = f"seen {_seconds(values['seen_ms_ago'])} ago"
    if not values["trusted"]:
        return f"not valid: revalidated on the next use ({seen}; {versions})"
    alone = ", exclusively" if values["exclusive"] else ""
    return (
        f"valid {values['ground']}{alone}: for {_seconds(values['for_ms'])} more unless renewed"
        f" ({seen}; {versions})"
    )


def _bytes(values: dict[str, Any]) -> str:
    dirty = (
        f"{values['dirty']:,} not yet on the servers" if values["dirty"] else "all on the servers"
    )
    cached = f"{values['cached']:,} in memory" if values["cached"] else "none in memory"
    opened = (
        f"open here {count(values['openings'], 'time')}" if values["openings"] else "not open here"
    )
    return f"{cached}, {dirty}; {opened}"


def _seconds(ms: int) -> str:
    return format_duration(ms, "s", Precision.FINE)
