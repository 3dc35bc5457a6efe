"""A move gives a volume a new identity. The lineage that it records on the new root keeps the
volume related to the copies that mirrors have made before."""

import msgspec
from msgspec import Struct, field

from ....fs.attributes import LINEAGE_XATTR
from ....fs.errors import Code, TideError
from ....fs.messages.meta import SetXattr
from ..recovery.file_backup import xattr_of
from .life_cycle import Copy, Identity
from .sites import MirrorSite, VolumeView

ANCESTORS_MAX = 100
"""Each move adds one. The oldest are forgotten."""


class Lineage(Struct):
    """``ancestors``: the newest first. For ``promotions``, see ``Copy``."""

    ancestors: list[Identity] = field(default_factory=list)
    promotions: int = 0


async def lineage_of(site: MirrorSite, root: int) -> Lineage:
    """Empty unless the volume has moved to this cluster."""
    try:
        text = await xattr_of(site, root, LINEAGE_XATTR)
        return msgspec.json.decode(text, type=Lineage)
    except msgspec.DecodeError:
        return Lineage()
    except TideError as error:
        if error.code is not Code.STALE_HANDLE:  # it was just moved or removed
            raise
        return Lineage()


async def record_lineage(source: VolumeView, original: Copy, successor: VolumeView) -> None:
    """Record the ancestors of a volume in its successor."""
    earlier = (await lineage_of(source.site, source.root)).ancestors
    later = sorted(original.lineage - {original.identity, *earlier})
    ancestors = [original.identity, *later, *filter(original.lineage.__contains__, earlier)]
    value = msgspec.json.encode(Lineage(ancestors[:ANCESTORS_MAX], original.promotions))
    await successor.site.call(SetXattr(successor.root, LINEAGE_XATTR, value, 0))
