"""Passes the files that are open in the file cache to a successor.

Nothing is published for a takeover: other clients see the writes at the next close, as usual.
"""

from __future__ import annotations

from ..file_io.file import File
from ..takeover_record import ContainerUseRecord, OpenFileRecord, StoreRecord, WholeFilesRecord
from ..vfs.core import Core
from ..vfs.open_files import OpenFile
from ..vfs.takeover import Reopen
from . import adoption
from .session import OpenContainer, has_copy
from .whole_files import WholeFiles


def sessions_of(core: Core) -> dict[int, OpenContainer]:
    """The handles that cannot do without their containers."""
    handles = core.open_files.handles.by_handle()
    return {
        handle: session
        for handle, session in handles.items()
        if has_copy(session) and (session.needs_copy or session.container.changed)
    }


def obstacle(core: Core, contents: WholeFiles) -> str:
    """Why the state cannot be exported now; empty if it can."""
    if contents.recovery.is_busy:
        return "closed files wait to be published, for space or for the servers"
    used = [
        session.container for session in sessions_of(core).values()
    ] + contents.containers.index.all_changed()
    return (
        "a file is being published"
        if any(container.write_lock.locked() for container in used)
        else ""
    )


def export(core: Core, contents: WholeFiles) -> tuple[StoreRecord, WholeFilesRecord]:
    """The containers, and how they are used."""
    sessions, publisher = sessions_of(core), contents.publisher
    uses = {
        handle: ContainerUseRecord(
            session.container.path,
            session.emptied,
            list(session.writers),
            session.is_passthrough,
            session.attributes,
        )
        for handle, session in sessions.items()
    }
    return (
        adoption.export(contents.containers, (session.container for session in sessions.values())),
        WholeFilesRecord(uses, contents.containers.tails.export(), publisher.export()),
    )


def inherit(contents: WholeFiles, record: WholeFilesRecord) -> Reopen:
    """Restore the state of a predecessor, whose containers are inherited already. The result
    restores one handle."""
    containers = contents.containers.index.by_path()
    for path in record.tails.keys() & containers.keys():
        contents.containers.tails.inherit(containers[path], *record.tails[path])
        contents.appends.appended.set()
    for path in record.bases.keys() & containers.keys():
        contents.publisher.inherit(containers[path], record.bases[path])

    def reopen(file: File, opened: OpenFileRecord) -> OpenFile:
        use = record.uses.get(opened.handle)
        session = OpenContainer(
            file,
            None if use is None else containers[use.path],
            emptied=use is not None and use.emptied,
            no_atime=opened.no_atime,
            append=opened.append,
            writable=opened.writable,
        )
        session.is_appender = opened.append and contents.appender_flag != 0
        if use is None:
            return session
        session.writers, session.is_passthrough = set(use.writers), use.is_passthrough
        session.attributes = use.attributes
        contents.containers.enter(session.container)
        file.is_cached_whole = True
        return session

    return reopen
