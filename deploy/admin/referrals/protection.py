"""A move ends the file backups and the mirror of a volume. This module says so, and leaves the
marks for which the target's health check warns."""

from typing import NamedTuple

from ....fs.attributes import BACKUP_XATTR, LACKS_BACKUP_XATTR, LACKS_MIRROR_XATTR
from ....fs.escapes import on_one_line
from ....fs.ids import ROOT
from ....fs.messages.meta import SetXattr
from ....fs.messages.volumes import Volume
from ...terminal.console import shell_word
from ..mirror.sites import MirrorSite, VolumeView, open_site
from ..recovery.file_backup import remove_xattr, xattr_of
from .linking import check_active, volume_named

_COMMANDS = {
    LACKS_BACKUP_XATTR: "`tidefs backup run {cluster} -- COMMAND...`",
    LACKS_MIRROR_XATTR: "`tidefs mirror run {cluster} STANDBY`",
}


class Protection(NamedTuple):
    """What a volume loses by a move. ``marks``: for its new root. ``notes``: for the user."""

    marks: list[bytes]
    notes: list[str]


async def of_source(site: MirrorSite, volume: Volume) -> Protection:
    """The marks include those of an earlier move that no backup or mirror has answered."""
    marks = await marks_of(site, volume)
    notes = []
    if await xattr_of(site, ROOT, BACKUP_XATTR):
        marks.append(LACKS_BACKUP_XATTR)
        notes.append(f"After the move, the backups of {site.name} do not cover the volume")
    if volume.partner is not None:
        partner = on_one_line(volume.partner.name)
        marks.append(LACKS_MIRROR_XATTR)
        notes.append(
            f"After the move, the mirror between {site.name} and {partner} does not cover the"
            f" volume. {partner} keeps an old copy, and would serve it in a disaster, until its"
            " next round: unless that cluster is lost, run"
            f" `tidefs mirror run {shell_word(site.name)} {shell_word(partner)}` as soon as the"
            " volume has moved"
        )
    return Protection(sorted({*marks}), notes)


async def marks_of(site: MirrorSite, volume: Volume) -> list[bytes]:
    """The marks that count."""
    names = [LACKS_BACKUP_XATTR] if volume.partner else [*_COMMANDS]
    return [name for name in names if await xattr_of(site, volume.root, name)]


async def mark(copy: VolumeView, marks: list[bytes]) -> None:
    """Give a copy exactly these marks."""
    for name in _COMMANDS:
        if name in marks:
            await copy.site.call(SetXattr(copy.root, name, b"1", 0))
        else:
            await remove_xattr(copy.site, copy.root, name)


def remedy(target: MirrorSite, name: str, marks: list[bytes]) -> list[str]:
    """How to protect the volume in its new cluster, if that is needed."""
    if not marks:
        return []
    cluster = shell_word(target.name)
    commands = " and ".join(_COMMANDS[xattr].format(cluster=cluster) for xattr in marks)
    return [
        f"{target.name} reports a warning until you run {commands}, or accept the lack with"
        f" `tidefs volume set {cluster} {name} --accept-unprotected`"
    ]


async def accept_lack(source: str, name: str) -> str:
    """Remove the marks, and return the outcome."""
    async with open_site(source) as site:
        check_active(site, volume := await volume_named(site, name))
        had_marks = bool(await marks_of(site, volume))
        await mark(VolumeView(site, volume.root), [])
    if not had_marks:
        return f"volume {name} has no warning about backups or a mirror that a move has ended"
    return f"the warning about the backups or the mirror of volume {name} has ended"
