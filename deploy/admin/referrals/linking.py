"""Creates a referral, or updates its addresses."""

from msgspec.structs import replace

from ....fs.messages.referrals import (
    COPY_ENDING,
    STATE_ENDING,
    Contact,
    GetReferral,
    LinkVolume,
    Location,
    SetContact,
)
from ....fs.messages.volumes import Volume, VolumeState
from ...terminal.console import echo, shell_word
from ...terminal.exits import Exit, Failure
from .. import volumes
from ..leader.member_clusters import granting, reach_limit
from ..leader.paths import attributes_of
from ..mirror.sites import MirrorSite, contact_at, open_site
from ..recovery.file_backup import living_volumes


async def link(
    home_source: str,
    name: str,
    member_source: str,
    member_volume: str | None,
    path: str | None,
    *,
    detached: bool,
) -> str:
    """Return the outcome. Without ``path`` and ``detached``, a new referral is at /NAME."""
    async with open_site(home_source) as home, open_site(member_source) as member:
        if home.cluster == member.cluster:
            raise Failure(
                Exit.USAGE,
                f"{home.name} and {member.name} are the same cluster, or copies of one:"
                " `tidefs volume mount` attaches a volume within a cluster",
            )
        await home.check_usable()
        await member.check_usable()
        contact = await contact_at(member)
        if (existing := (await living_volumes(home)).get(name)) is None:
            volume = await volume_named(member, member_volume or name)
            check_active(member, volume)
            await _check_not_incoming(member, volume)
            place = None if detached else f"/{name}" if path is None else path
            parent, entry = await volumes.free_entry(home, place)
            top = await attributes_of(member, volume.root)
            location = Location(contact, volume.name, volume.root)
            await home.call(LinkVolume(name, parent, entry, top.mode, top.uid, top.gid, location))
        else:
            location = await _same_location(home, existing, member, member_volume)
            if detached or path is not None:
                await _check_same_path(home, name, path)
            contact = replace(contact, directory=contact.directory or location.contact.directory)
            if contact != location.contact:
                await home.call(SetContact(existing.root, contact))
        if limit := reach_limit(contact):
            echo(limit)
        at = (await volumes.report(home, name)).path
        return (
            f"volume {name} {f'at {at}' if at else 'in no directory'} leads to volume"
            f" {location.volume} of {contact.name}\n{access_note(contact)}"
        )


async def _check_not_incoming(member: MirrorSite, volume: Volume) -> None:
    """The next round of a migration would overwrite what clients write to its copy."""
    state = volume.name.removesuffix(COPY_ENDING) + STATE_ENDING
    if volume.name.endswith(COPY_ENDING) and state in await living_volumes(member):
        raise Failure(
            Exit.FAILURE,
            f"volume {volume.name} is the incomplete copy of a migration: repeat `tidefs volume"
            f" migrate`, or give it up with `tidefs volume remove {member.name} {state} --force`",
        )


async def _same_location(
    home: MirrorSite, existing: Volume, member: MirrorSite, member_volume: str | None
) -> Location:
    """The location of a referral, if it leads to the named volume; otherwise raises Failure."""
    name = existing.name
    if existing.state is not VolumeState.REFERRAL:
        raise Failure(
            Exit.FAILURE,
            f"{home.name} has a volume {name} already: choose another NAME and add"
            " --member-volume, or move that volume with `tidefs volume migrate`",
        )
    location = (await home.call(GetReferral(existing.root))).location
    for volume in (await living_volumes(member)).values():
        is_named = member_volume in (None, volume.name, location.volume)
        if is_named and (member.cluster, volume.root) == location.key:
            if volume.state is VolumeState.MOVED:  # an unfinished move may need the new addresses
                check_active(member, volume)
            return location
    raise Failure(
        Exit.FAILURE,
        f"volume {name} leads to another volume, {location.volume} of {location.contact.name}:"
        f" first run `tidefs volume unlink {shell_word(home.name)} {name}`",
    )


async def _check_same_path(home: MirrorSite, name: str, path: str | None) -> None:
    if (await volumes.report(home, name)).path.strip("/") != (path or "").strip("/"):
        message = f"volume {name} is linked already: `tidefs volume mount` changes its path"
        raise Failure(Exit.FAILURE, message)


async def volume_named(site: MirrorSite, name: str) -> Volume:
    """Like ``volumes.named``, but the error says which cluster lacks the volume."""
    try:
        return await volumes.named(site, name)
    except Failure as failure:
        raise Failure(Exit.FAILURE, f"{site.name}: {failure.message}") from None


def check_active(site: MirrorSite, volume: Volume) -> None:
    """Raise Failure unless this is an ordinary volume."""
    if volume.state is not VolumeState.ACTIVE:
        reason = {
            VolumeState.REFERRAL: "is itself a referral: name the cluster that has its files",
            VolumeState.MOVED: "is the retained copy of a moved volume: use the current volume, or"
            " see `tidefs volume reopen --help`",
        }.get(volume.state, "is moving: repeat the command after the end of that move")
        raise Failure(Exit.FAILURE, f"volume {volume.name} of {site.name} {reason}")


def access_note(contact: Contact) -> str:
    """What clients need in order to follow a referral."""
    return f"Clients need access to that cluster: {granting(contact, '--user', 'USER')} grants it"
