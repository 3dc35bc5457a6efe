"""The operations on quotas. Names of users and groups are those of this machine."""

import grp
import pwd

from ...fs.coverage import location_of
from ...fs.errors import Code, TideError
from ...fs.messages.quotas import ListQuotas, OwnerKind, Quota, SetQuota
from ...fs.messages.volumes import VolumeState
from ..terminal.exits import Exit, Failure
from . import results
from .leader.batching import RequestSender
from .owners import owner_name
from .volumes import named

ID_END = (1 << 32) - 1


def id_of(kind: OwnerKind, text: str) -> int:
    """The id for a name or a number. As for chown(1), a name has precedence."""
    try:
        return pwd.getpwnam(text).pw_uid if kind is OwnerKind.USER else grp.getgrnam(text).gr_gid
    except (KeyError, ValueError):
        if text.isdecimal() and len(text) <= len(str(ID_END)) and int(text) < ID_END:
            return int(text)
    raise Failure(
        Exit.USAGE,
        f"this machine has no {kind.name.lower()} {text!r}: give a name that it knows,"
        f" or a numeric id below {ID_END}",
    )


async def change(
    leader: RequestSender,
    volume: str,
    owner: tuple[OwnerKind, int],
    bytes_max: int | None,
    inodes_max: int | None,
) -> results.Quota:
    """Set the limits of a user or a group. None keeps a limit, 0 removes it."""
    root = await _root_of(leader, volume)
    try:
        return _report(await leader.call(SetQuota(root, *owner, bytes_max, inodes_max)))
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
    """The users, then the groups, that have files or a quota in a volume."""
    root = await _root_of(leader, volume)
    page = await leader.call(ListQuotas(root))
    found = list(page.quotas)
    while page.more:
        page = await leader.call(ListQuotas(root, (found[-1].kind, found[-1].id)))
        found += page.quotas
    return [_report(quota) for quota in found]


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


def _report(quota: Quota) -> results.Quota:
    kind = OwnerKind(quota.kind)
    return results.Quota(
        kind=kind.name.lower(),
        id=quota.id,
        name=owner_name(kind, quota.id),
        stored_bytes=quota.stored_bytes,
        bytes_max=quota.bytes_max,
        inodes=quota.inodes,
        inodes_max=quota.inodes_max,
    )
