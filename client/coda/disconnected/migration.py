"""Migrates a journal of cache format 1, which releases 0.2 to 0.7 write, to format 2.

Format 1 has the same frames and records, but no back references. Its messages lack some trailing
fields, which get their defaults when they are decoded.

The migration changes no frame. A rewrite would lose the order of the frames, which the recovery
from a power loss needs while their containers are not synced, and it would need space for a copy.

| step | after an interruption |
|---|---|
| 1. Add the back references in memory | the file is unchanged |
| 2. Allocate the space for their frame | the file has format 1, and more zeros |
| 3. Overwrite the format number, and sync | earlier releases refuse the file |
| 4. Append the frame | if the frame is lost, the next start adds the references again |

Step 3 precedes step 4, because an earlier release would not maintain the back references.
"""

from collections.abc import Callable

from ....fs.codec import pack, unpack
from ....fs.errors import Code, TideError
from ....fs.limits import MIB
from ....metaserver.state import keys
from ....metaserver.state.kv import KeyValue
from ....metaserver.state.tables.back_references import BackReferences
from ....metaserver.state.tables.dentries import Dentry
from ...cache_format import FORMAT
from ...frames import FrameFile
from .frames import Writes

FORMAT_1_LINE = b"TideFS journal 1\n"


def add_back_references(kv: KeyValue, *, has_format_1: bool) -> None:
    """Step 1. The references of all entries are in one commit, so a tree has all or none."""
    if not has_format_1 and next(kv.scan(keys.BACK_REFERENCE), None) is not None:
        return
    for key, _ in list(kv.scan(keys.BACK_REFERENCE)):  # a power loss has undone step 3
        kv.delete(key)
    references = BackReferences(kv)
    for key, packed in list(kv.scan(keys.DENTRY)):
        dentry = Dentry(*unpack(packed))
        references.set(dentry.inode, keys.first_number(key), dentry.cookie, keys.name_in(key))


async def convert(
    file: FrameFile, uncommitted: Writes, commit: Callable[[], None], spare_bytes: int
) -> None:
    """Steps 2 to 4. Raises NO_SPACE unless ``spare_bytes`` remain for the mount's first commits."""
    needed = len(pack(uncommitted)) + spare_bytes
    try:
        file.reserve(needed)
    except TideError as error:
        if error.code is not Code.NO_SPACE:
            raise
        raise TideError(
            Code.NO_SPACE,
            f"the cache directory needs {-(-needed // MIB)} MiB for its migration to format"
            f" {FORMAT}: free that space on its disk, and mount again. Its unsent changes are"
            " intact",
        ) from None
    file.write_first_line()
    await file.sync()
    commit()
