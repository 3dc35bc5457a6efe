"""The identity file of a data directory, which records its server and its format.

The file is written last when a directory is formatted, so a directory without it contains nothing
of value.
"""

import tomllib
from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Any

from ..errors import Code, TideError
from ..ids import ServerId, server_name
from ..imports import on_demand
from ..messages.hello import CHUNKSERVER
from ..ports.ballast import BALLAST
from ..ports.disk import Disk
from ..ports.replace_file import replace_file, temporary_path
from ..rpc.handshake import Identity

if TYPE_CHECKING:
    import tomli_w
else:
    tomli_w = on_demand("tomli_w")

IDENTITY = "identity"
LOCK = "lock"
FORMAT = 1
LOST_FOUND = "lost+found"
ADOPTED_BY = "adopted_by"
"""The key of the chunkserver that owns a disk which another one, ``server``, has formatted."""

_HEADING = "# Made by TideFS. Do not change it, and do not move it to another folder.\n"
_HARMLESS = frozenset({BALLAST, LOCK, temporary_path(IDENTITY), LOST_FOUND})


async def read_identity(
    disk: Disk, identity: Identity, directory: str, *, any_server: bool = False
) -> dict[str, Any] | None:
    """Read the identity file, which must belong to this server. Return None if there is no file.

    ``directory`` names the directory in messages. Raises FOREIGN_FOLDER if it belongs to another
    server, and CORRUPT if the file cannot be parsed. ``any_server``: check only role and cluster.
    """
    if not disk.exists(IDENTITY):
        return None
    file = disk.open(IDENTITY)
    try:
        data = await file.read(0, file.size())
    finally:
        file.close()
    try:
        found = tomllib.loads(data.decode())
    except ValueError as error:
        raise TideError(Code.CORRUPT, f"{directory}/{IDENTITY}: {error}") from None
    if found.get("format") != FORMAT:
        raise TideError(
            Code.FOREIGN_FOLDER,
            f"{directory} is in format {found.get('format')}, this version of TideFS reads format"
            f" {FORMAT}: use the version that created the directory",
        )
    stated = {"role": found.get("role"), "cluster": found.get("cluster")}
    if not any_server:
        stated["server"] = found.get(ADOPTED_BY, found.get("server"))
    for key, value in stated.items():
        if value != (expected := getattr(identity, key)):
            remedy = "use another directory, or check the configuration"
            if (key, identity.role) == ("server", CHUNKSERVER):
                remedy += ". `tidefs disk adopt` gives the disk to a running chunkserver"
            raise TideError(
                Code.FOREIGN_FOLDER,
                f"{directory} belongs to {key} {_shown(value)}, not {_shown(expected)}: {remedy}",
            )
    return found


def _shown(value: object) -> str:
    """Format a value. A server id is shown both as in `tidefs status` and as in configuration
    files."""
    if isinstance(value, int):
        return f"{server_name(ServerId(value))} (decimal {value})"
    return str(value)


async def is_formatted(disk: Disk, identity: Identity, directory: str) -> bool:
    """Whether the directory has an identity file, which must be that of this server.

    Raises what ``read_identity`` raises.
    """
    return await read_identity(disk, identity, directory) is not None


def unexpected_names(disk: Disk, known: Iterable[str] = ()) -> list[str]:
    """Return the names in an unformatted directory that an interrupted format cannot explain."""
    return sorted(set(disk.names("")) - _HARMLESS - set(known))


def not_vacant(directory: str, unexpected: list[str]) -> TideError:
    """The error for a directory that cannot be formatted because it has other content."""
    return TideError(
        Code.FOREIGN_FOLDER,
        f"{directory} holds {', '.join(unexpected[:3])} and no file called {IDENTITY}: it is not a"
        " TideFS data directory; use an empty or a new directory",
    )


async def write_identity_file(
    disk: Disk, identity: Identity, more: Mapping[str, object] | None = None
) -> None:
    """Write the identity file; it is on stable storage when this returns.

    ``more``: additional keys for this kind of server.
    """
    values = {
        "format": FORMAT,
        "role": identity.role,
        "cluster": identity.cluster,
        "server": identity.server,
        **(more or {}),
    }
    await replace_file(disk, IDENTITY, [(_HEADING + tomli_w.dumps(values)).encode()])
