"""A follower's handling of an Append: the receiver of AppendEntries in Raft figure 2. Does no
I/O."""

from collections.abc import Sequence

from ...fs.messages.raft import Append, AppendReply, Configuration
from .contract import Record
from .log import RaftLog
from .membership import Membership


def append_entries(
    log: RaftLog,
    membership: Membership,
    message: Append,
    records: Sequence[Record],
    configurations: Sequence[tuple[int, Configuration]],
) -> AppendReply:
    """Append the missing records to the log, and advance the commit index.

    ``configurations`` are the configurations among ``records``.
    """
    previous = message.previous_index
    if previous > log.commit_index and log.terms.at(previous) != message.previous_term:
        # The hint is never below the commit index: the logs match up to it (Leader Completeness).
        hint = max(log.commit_index, log.agreement(previous - 1, message.previous_term))
        hint_term = log.terms.at(hint)
        assert hint_term is not None, hint
        return AppendReply(message.term, False, previous, hint, hint_term)
    missing = _missing(log, records)
    if missing:
        first_index = missing[0].index
        if first_index <= log.last_index:
            # Truncate only on a conflict: a delayed Append must not remove a later one's records.
            assert first_index > log.commit_index, (first_index, log.commit_index)
            log.truncate_from(first_index)
            membership.truncated_from(first_index)
        log.append(missing)
        for index, configuration in configurations:
            if index >= first_index:
                membership.appended(index, configuration)
    last_new = previous + len(records)
    reply = AppendReply(message.term, True, max(last_new, log.commit_index), 0, 0)
    # The records after the last new record may differ from the leader's.
    log.commit(min(message.commit_index, last_new))
    return reply


def _missing(log: RaftLog, records: Sequence[Record]) -> Sequence[Record]:
    """Return the records from the first one that conflicts with the log or is past its end."""
    if not records:
        return ()
    if records[0].index == log.last_index + 1:
        return records
    for position, record in enumerate(records):
        if record.index > log.commit_index and log.terms.at(record.index) != record.term:
            return records[position:]
    return ()
