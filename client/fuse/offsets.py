"""The offsets (``d_off``) in listings that are read without a handle. Does no I/O.

A listing returns at most as many entries as its directory had at the start
(`client/vfs/directory_pages.py`). Without a handle, only the offset connects the requests of one
reader. So the offset of an entry holds its cookie and the number of entries that may still follow:

    | cookie | the number, in ``width`` bits | ``width``, in 5 bits |

Offsets are as short as possible, because a 32-bit program without large-file support needs them
below 2^31. All readers of one version of a directory get the same offsets, so they can share the
kernel's listing.
"""

from .translation import PARENT_COOKIE

END = PARENT_COOKIE + 1
"""The offset of the last entry, whatever its cookie."""
UNLIMITED = 1 << 31
"""From this number of entries on, an offset holds none."""

_WIDTH_BITS = 5
_OFFSET_BITS = 63


def offset_of(cookie: int, left: int) -> int:
    """The offset of an entry after which at most ``left`` entries follow."""
    if not left:
        return END
    width = left.bit_length()
    if left >= UNLIMITED or cookie >> _OFFSET_BITS - _WIDTH_BITS - width:
        return cookie << _WIDTH_BITS
    return (cookie << width | left) << _WIDTH_BITS | width


def position_of(offset: int) -> tuple[int, int | None]:
    """The cookie and the number in an offset other than END. None: the offset holds no number."""
    if offset <= PARENT_COOKIE:
        return 0, None
    rest, width = divmod(offset, 1 << _WIDTH_BITS)
    cookie, left = divmod(rest, 1 << width)
    return cookie, left if width else None
