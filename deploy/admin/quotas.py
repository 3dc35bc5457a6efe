"""The operations on quotas."""

from ...fs.coverage import location_of
from ...fs.errors import Code, TideError
from ...fs.messages.quotas import ListQuotas, OwnerKind, Quota, SetQuota
from ...fs.messages.volumes import VolumeState
from ..terminal.exits import Exit, Failure
from . import results
from .leader.batching import RequestSender
from .owners import OwnerNames, owner_names
from .volumes import named


async def change(
    leader: RequestSender,
    volume: str,
    owner: tuple[OwnerKind, int | str],
    bytes_max: int | None,
    inodes_max: int | None,
) -> results.Quota:
    """Set the limits of an owner, given by id or by name. None keeps a limit, 0 removes it."""
    names = await owner_names(leader)
    kind, who = owner
    id_ = names.id_of(kind, who) if isinstance(who, str) else who
    root = await _root_of(leader, volume)
    try:
        return report(await leader.call(SetQuota(root, kind, id_, bytes_max, inodes_max)), names)
    except TideError as error:
        if error.code is not Code.TIMED_OUT:
            raise
        raise Failure(
            Exit.UNREACHABLE,
            f"{error.detail}. A mount that does not answer delays a new quota until its session"
            " expires: check with `tidefs quota list`, and try again",
            code=Code.TIMED_OUT,
        ) from None


async def reports(leader: RequestSender, volume: str) -> list[results.Quota]:
    """The users, then the groups, that have files or a quota in a volume; then its default."""
    names = await owner_names(leader)
    return [report(quota, names) for quota in await stored(leader, volume)]


async def stored(leader: RequestSender, volume: str) -> list[Quota]:
    """Like ``reports``, with only the limits that were set for each owner."""
    root = await _root_of(leader, volume)
    page = await leader.call(ListQuotas(root))
    found = list(page.quotas)
    while page.more:
        page = await leader.call(ListQuotas(root, (found[-1].kind, found[-1].id)))
        found += page.quotas
    return found


async def _root_of(leader: RequestSender, name: str) -> int:
    """Raise Failure for a volume whose quotas apply in another cluster."""
    volume = await named(leader, name)
    if volume.state is VolumeState.MOVED:
        what = "the retained copy of a moved volume: name the cluster that has the volume now"
    elif volume.state is VolumeState.REFERRAL and (to := await location_of(leader, volume.root)):
        what = f"a referral: name the member cluster {to.contact.name} and its volume {to.volume}"
    else:
        return volume.root
    raise Failure(Exit.MISSING_PREREQUISITE, f"volume {name} is {what}", code=Code.NOT_SUPPORTED)


def report(quota: Quota, names: OwnerNames) -> results.Quota:
    """A quota with the limits that apply."""
    kind = OwnerKind(quota.kind)
    return results.Quota(
        kind=kind.name.lower(),
        id=quota.id,
        name=names.name(kind, quota.id),
        stored_bytes=quota.stored_bytes,
        bytes_max=quota.bytes_max or quota.default_bytes_max,
        inodes=quota.inodes,
        inodes_max=quota.inodes_max or quota.default_inodes_max,
        bytes_by_default=bool(quota.default_bytes_max and not quota.bytes_max),
        inodes_by_default=bool(quota.default_inodes_max and not quota.inodes_max),
    )
