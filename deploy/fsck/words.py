"""Findings about chunks, in words."""

from collections.abc import Mapping, Sequence

from ...fs.ids import ServerId, server_name
from ...fs.messages.check import CopiesFound, StateFinding
from ..console import count
from .copies import lacks
from .reading import Replica
from .report import BYTES, COPIES, STATE, Finding

WAIT = "The cluster replaces it; `--repair` waits until that is done"
RESTORE = "Restore the file from a backup, write it again, or delete it"


def chunkserver(server: int) -> str:
    """The name of a chunkserver, which becomes that in the directory."""
    return f"chunkserver {server_name(ServerId(server))}"


def chunk(handle: int, paths: Sequence[str]) -> str:
    """The name of a chunk."""
    name = f"chunk {handle:016x}"
    return f"{name} of {' = '.join(paths)}" if paths else name


def of_state(one: StateFinding) -> Finding:
    """What is wrong in the metadata."""
    return Finding(STATE, one.thing, one.reason, one.remedy)


def of_follower(name: str, one: StateFinding) -> Finding:
    """The same in the state of one metaserver only."""
    remedy = (
        "The others do not have this: `tidefs cluster status --verify` compares them, and `tidefs"
        " cluster replace` puts another one in the place of this one"
    )
    return Finding(STATE, f"{one.thing} on {name}", one.reason, remedy)


def of_copies(one: CopiesFound, paths: Mapping[int, Sequence[str]]) -> Finding:
    """What is wrong with the copies of a chunk."""
    name = chunk(one.handle, paths.get(one.inode, ()))
    servers = ", ".join(map(chunkserver, one.useless))
    if not one.inode:
        reason = f"no file has this chunk, and {servers} still {_has(one.useless)} it"
        remedy = "It takes room and does no harm; the log of the leading metaserver may say why"
    elif not (one.good or one.away or one.useless):
        reason, remedy = "its bytes are lost: no chunkserver has a copy", RESTORE
    elif not (one.good or one.away):
        reason = f"no whole copy is left, only damaged or old ones on {servers}"
        remedy = (
            "`--repair` puts one together from them. If that fails, restore the file from a backup,"
            " write it again, or delete it"
        )
    elif lacks(one):
        reason = f"it has {one.good + one.away} of {count(one.wanted, 'copy', 'copies')}"
        remedy = (
            "The cluster makes new ones if there are chunkservers with room, and `--repair` waits"
            " for that; `tidefs status` says what is missing"
        )
    elif one.useless:
        reason = f"{servers} {_has(one.useless)} a damaged or old copy"
        remedy = WAIT
    else:
        reason = f"it has {one.good} copies instead of {one.wanted}"
        remedy = "The cluster deletes what is too much; `--repair` waits until that is done"
    return Finding(COPIES, name, reason, remedy)


def of_rewritten(inode: int, paths: Sequence[str]) -> Finding:
    """A file with a chunk that is newer than the recovered metadata."""
    reason = (
        "a chunk is newer than the recovered metadata, so the file may have new bytes with its old"
        " size and times"
    )
    remedy = (
        "Check its content, or restore it from a backup; `tidefs backup accept` ends this report"
    )
    return Finding(COPIES, " = ".join(paths) or f"inode {inode}", reason, remedy)


def _has(servers: Sequence[int]) -> str:
    return "has" if len(servers) == 1 else "have"


def of_bytes(replica: Replica, blocks: int, paths: Sequence[str], *, is_lost: bool) -> Finding:
    """Damaged blocks of one copy. ``is_lost``: one of them is damaged in all copies."""
    verb = "does not match its checksum" if blocks == 1 else "do not match their checksums"
    reason = f"{count(blocks, 'block')} of the copy on {chunkserver(replica.server)} {verb}"
    if is_lost:
        reason += ", and all copies have the same damaged block: its bytes are lost"
    remedy = RESTORE if is_lost else WAIT
    return Finding(BYTES, chunk(replica.handle, paths), reason, remedy, count=blocks)
