"""Recovery: opens the log and a state that matches it, and determines what has to be replayed.

The working copy of the state is used if a sync has confirmed it (``trust.py``), and no start
has failed with it. Otherwise the newest valid checkpoint is used. The log is authoritative, with
one exception: a checkpoint that was received from the leader and is not installed yet replaces a
log that was too far behind, or differed from the leader's.
"""

import logging
from collections.abc import Callable
from contextlib import suppress
from typing import NamedTuple

from ...fs.errors import Code, TideError
from ...fs.limits import LOG_SEGMENT_BYTES
from ...fs.messages.raft import Configuration
from ...fs.ports.disk import Disk
from ..state.machine import State
from ..upgrade.opening import open_state
from . import hard_state
from .checkpoint import DIRECTORY as CHECKPOINTS
from .checkpoint import Checkpoint, Checkpoints
from .damage import fatal_damage, set_aside
from .log import Log, segment_paths
from .log_mark import LogMark
from .store import Store, Stores

log = logging.getLogger(__name__)


class Recovered(NamedTuple):
    """The log and the state. Entries after the state's applied index must still be replayed."""

    oplog: Log
    store: Store
    state: State
    checkpoints: Checkpoints
    checkpoint_index: int  # of the newest checkpoint, 0: there is none
    stores: Stores

    def is_sole_member(self, server: int, founders: Configuration) -> bool:
        """Whether no other server can have a vote or a record of this one's latest term."""
        applied_index = self.state.totals.applied_index
        later = [found for index, found in self.oplog.configurations if index > applied_index]
        return all(
            {*known.voters, *known.voters_before, *known.learners} == {server}
            for known in (self.state.tables.servers.group() or founders, *later)
        )


async def has_hard_state(
    disk: Disk, recovered: Recovered, server: int, founders: Configuration
) -> bool:
    """Whether the term and the vote are intact. If they are not, raise TideError unless the server
    can do without them."""
    try:
        await hard_state.check_stored(disk)
    except TideError as error:
        if error.code is Code.ACCESS_DENIED or not recovered.is_sole_member(server, founders):
            raise
        return False
    return True


async def recover(
    disk: Disk,
    stores: Stores,
    cluster: str,
    *,
    segment_bytes: int = LOG_SEGMENT_BYTES,
    phase_ended: Callable[[str], None] = lambda phase: None,
) -> Recovered:
    """Open the log and the state of a data directory. Both are empty in an empty directory.

    CORRUPT, naming file and position, if log and state do not match or the log is damaged.
    """
    checkpoints = Checkpoints(disk, cluster)
    unreadable: TideError | None = None
    try:
        found = await checkpoints.found()
    except TideError as error:
        if error.code is Code.ACCESS_DENIED:
            raise
        log.warning("all checkpoints are ignored: %s", error)
        found, unreadable = [], error
    store, applied_index = await _open_working_copy(stores)
    oplog: Log | None = None
    try:
        phase_ended("opening the working copy")
        oplog = await _open_log(
            disk, cluster, found, store is not None, applied_index, segment_bytes
        )
        phase_ended("reading the log")
        if found and found[0].manifest.received:
            found[0], store = await _finish_installing(stores, checkpoints, found[0], store, oplog)
            phase_ended("installing a received checkpoint")
            applied_index = open_state(store.kv).totals.applied_index if store else 0
        if store is not None and applied_index + 1 < oplog.first_index:
            log.warning(
                "the working copy ends at %d and the log begins at %d: using a checkpoint instead",
                applied_index,
                oplog.first_index,
            )
            store.close()
            store = None
        if store is None:
            store = await _restore(stores, checkpoints, found, oplog)
            phase_ended("restoring the state")
        state = open_state(store.kv)
        stores.watch.check()
        _check_reach(state, oplog)
        if unreadable is not None:
            set_aside(disk, CHECKPOINTS, unreadable)
    except BaseException as error:
        if oplog is not None:
            oplog.close()
        if store is not None:
            # The copy may be the only proof that the log lacks records, so the next start must not
            # rebuild it. A commit makes it trusted.
            if isinstance(error, TideError):
                with suppress(TideError):
                    store.commit()
            store.close()
        raise
    newest_index = found[0].manifest.index if found else 0
    return Recovered(oplog, store, state, checkpoints, newest_index, stores)


async def _open_working_copy(stores: Stores) -> tuple[Store | None, int]:
    """The trusted working copy and its applied index, unless that copy is unreadable.
    WRONG_PROTOCOL: a later release has upgraded it."""
    store = await stores.open_trusted()
    if store is None:
        return None, 0
    try:
        return store, open_state(store.kv).totals.applied_index
    except Exception as error:  # damaged pages can cause any error, in LMDB or in a decoder
        if isinstance(error, TideError) and error.code is Code.WRONG_PROTOCOL:
            with suppress(TideError):
                store.commit()  # it stays trusted, for the later release
            store.close()
            raise
        log.warning("the working copy is rebuilt, because it cannot be read: %s", error)
        store.close()
        stores.watch.reset()
        return None, 0


async def _open_log(
    disk: Disk,
    cluster: str,
    found: list[Checkpoint],
    trusted: bool,
    applied_index: int,
    segment_bytes: int,
) -> Log:
    """Open the log. ``applied_index`` is that of the working copy if it is ``trusted``."""
    indexes = [checkpoint.manifest.index for checkpoint in found]
    if found and found[0].manifest.received:
        await disk.sync_directory(CHECKPOINTS)  # a killed process may not have synced its name
        if not segment_paths(disk):  # a restored backup
            await LogMark(disk).move_to(0)
        # Its installation may have removed a part of the log already.
        return await Log.open(disk, cluster, covered_index=indexes[0], segment_bytes=segment_bytes)
    known_index = applied_index if trusted else max(indexes, default=0)
    settled_index = applied_index if trusted else min(indexes, default=0)
    return await Log.open(
        disk,
        cluster,
        applied_index=known_index,
        settled_index=settled_index,
        covered_index=known_index,
        segment_bytes=segment_bytes,
    )


# --- a checkpoint from the leader ------------------------------------------------------------


async def _finish_installing(
    stores: Stores,
    checkpoints: Checkpoints,
    checkpoint: Checkpoint,
    store: Store | None,
    oplog: Log,
) -> tuple[Checkpoint, Store | None]:
    """Finish an installation that a crash interrupted. The working copy may be the new one
    already."""
    index = checkpoint.manifest.index
    term = checkpoint.manifest.term
    if oplog.first_index > index + 1 or oplog.terms.at(index) == term:
        return await checkpoints.update_manifest(checkpoint, index, term, received=False), store
    log.info("installing the received checkpoint in %s", checkpoint.directory)
    if store is None or open_state(store.kv).totals.applied_index < index:
        await checkpoints.verify(checkpoint)
        copy = await stores.open_copy(checkpoint.state_path)
        if store is not None:
            store.close()
        store = copy
    return await restart_log(checkpoints, checkpoint, open_state(store.kv), oplog), store


async def restart_log(
    checkpoints: Checkpoints, checkpoint: Checkpoint, state: State, oplog: Log
) -> Checkpoint:
    """Restart the log after ``state``, which is the state of a received checkpoint.

    The checkpoint stays marked as received until the end, so after a crash recovery repeats this.
    """
    index = state.totals.applied_index
    term = state.totals.applied_term
    checkpoint = await checkpoints.update_manifest(checkpoint, index, term, received=True)
    if oplog.terms.at(index) != term:
        await oplog.reset(index, term)
    return await checkpoints.update_manifest(checkpoint, index, term, received=False)


# --- the state -------------------------------------------------------------------------------


def _check_reach(state: State, oplog: Log) -> None:
    """Check that the state is not ahead of the log."""
    applied_index = state.totals.applied_index
    if applied_index > oplog.last_index:
        raise fatal_damage(
            f"the state has applied the log up to {applied_index}, but the log ends at"
            f" {oplog.last_index}: records that were acknowledged are missing from the log."
            " Nothing was changed"
        )
    log.info(
        "recovered: state at %d, log %d to %d", applied_index, oplog.first_index, oplog.last_index
    )


async def _restore(
    stores: Stores, checkpoints: Checkpoints, found: list[Checkpoint], oplog: Log
) -> Store:
    """Restore the newest valid checkpoint that the log continues, or an empty state."""
    for checkpoint in found:
        if checkpoint.manifest.index + 1 < oplog.first_index:
            break
        try:
            await checkpoints.verify(checkpoint)
        except TideError as error:
            log.warning("the checkpoint in %s is ignored: %s", checkpoint.directory, error)
            continue
        return await checkpoints.restore(stores, checkpoint, oplog)
    if oplog.first_index > 1:
        raise fatal_damage(
            f"the log begins at record {oplog.first_index} and there is no good checkpoint that"
            " covers the earlier records"
        )
    return await stores.open_empty()
