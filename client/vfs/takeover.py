"""Prepares a vfs for a takeover, exports its state, and restores that state in the successor.

Cached data and leases are not passed on: the successor starts as a client does after a
reconnection. So all changes in memory are written back first, if the servers can be reached
(`client/mount/takeover/unsent.py`).
"""

from collections.abc import Callable

from ...fs.attributes import Attributes, Kind
from ...fs.errors import Code, TideError
from ..file_io.dirty_ranges import UnsyncedChunk
from ..file_io.file import File, LockState
from ..salvage.changes import WriteError
from ..takeover_record import (
    ErrorRecord,
    FileRecord,
    OpenDirectoryRecord,
    OpenFileRecord,
    VfsRecord,
)
from .core import Core
from .open_files import OpenDirectory, OpenFile

Reopen = Callable[[File, OpenFileRecord], OpenFile]
"""Creates the open file for an inherited handle."""


async def drain(core: Core) -> None:
    """Send everything that only this process has. Raises TideError if the servers refuse data."""
    await core.write_back.flush()
    for file in core.files.modified():
        await core.writer.write_back(file)
    await core.locks.appender.finish_all()
    for inode in list(core.locks.holdings.released):
        await core.locks.holdings.report_released(inode)
    await core.write_back.flush()
    if core.closes is not None:
        await core.closes.finish()
    await core.metadata.send_atime_updates()


def obstacle(core: Core) -> str:
    """Why the state cannot be exported now; empty if it can."""
    if core.write_back.is_any or core.files.is_writing:
        return "written data has not reached the servers"
    return "" if core.locks.manager.is_at_rest else "a lock request is in progress"


def export(core: Core, *, files: bool, directories: bool) -> VfsRecord:
    """``files``, ``directories``: whether the kernel has the handles of that kind. Otherwise the
    driver has opened them for itself."""
    tables = core.open_files
    open_files = tables.handles.by_handle() if files else {}
    open_directories = tables.directories.by_handle() if directories else {}
    errors = [
        ErrorRecord(
            inodes,
            loss.error.code,
            loss.error.detail,
            is_reported,
            [handle for handle, opened in open_files.items() if opened in waiting],
            [handle for handle, opened in open_directories.items() if opened in waiting],
            list(loss.inodes),
        )
        for inodes, loss, is_reported, waiting in core.files.errors.export()
    ]
    in_use = [*(opened.file for opened in open_files.values()), *core.files.modified()]
    return VfsRecord(
        [_export_file(core, file) for file in dict.fromkeys(in_use)],
        [
            OpenFileRecord(
                handle,
                opened.file.inode,
                opened.append,
                opened.lost,
                opened.mappable,
                opened.no_atime,
                opened.paged,
                opened.writable,
            )
            for handle, opened in open_files.items()
        ],
        tables.handles.next_handle,
        [
            OpenDirectoryRecord(handle, opened.inode, opened.attributes, opened.cached)
            for handle, opened in open_directories.items()
        ],
        tables.directories.next_handle,
        errors,
        core.locks.manager.export(with_waits=not core.emulation.is_active),
        core.write_back.log_id,
        core.locking_processes.export(),
    )


def _export_file(core: Core, file: File) -> FileRecord:
    cached = core.metadata.attributes.peek(file.inode)
    unsynced = file.writes.unsynced
    return FileRecord(
        file.inode,
        file.server_size,
        file.server_mtime_ns,
        file.seen_change,
        file.version,
        file.kernel_version,
        file.inline,
        file.is_removed_locally,
        file.locks.session,
        file.locks.fence,
        None if cached is None else cached.attributes,
        [(chunk.location, chunk.since) for chunk in unsynced.chunks.values()],
        list(unsynced.ranges),
        file.is_linkable,
    )


def reopen_paged(file: File, record: OpenFileRecord) -> OpenFile:
    """Implements ``Reopen`` for a file without a container."""
    return OpenFile(
        file,
        append=record.append,
        mappable=record.mappable,
        no_atime=record.no_atime,
        paged=record.paged,
        writable=record.writable,
    )


def inherit(core: Core, record: VfsRecord, reopen: Reopen = reopen_paged) -> None:
    """Restore the state of a predecessor in a new vfs."""
    tables = core.open_files
    files = {file.inode: _inherit_file(core, file) for file in record.files}
    open_files = {}
    for file_record in record.open_files:
        opened = open_files[file_record.handle] = reopen(files[file_record.inode], file_record)
        opened.lost = file_record.lost
        core.files.opened(opened.file)
        core.meta.opened(file_record.inode)
    tables.handles.inherit(open_files, record.next_file_handle)
    directories = {
        directory.handle: _inherit_directory(core, directory)
        for directory in record.open_directories
    }
    tables.directories.inherit(directories, record.next_directory_handle)
    for error in record.errors:
        waiting: list[object] = [open_files[handle] for handle in error.files]
        waiting += [directories[handle] for handle in error.directories]
        lost = WriteError(error.changed or error.inodes, TideError(Code(error.code), error.detail))
        core.files.errors.inherit(error.inodes, lost, waiting, is_reported=error.is_reported)
    core.locks.manager.inherit(record.locks)
    core.locking_processes.inherit(record.locks, record.processes)
    core.write_back.inherit_log(record.write_back_log)


def _inherit_file(core: Core, record: FileRecord) -> File:
    size = record.size
    mtime_ns = record.mtime_ns
    file = core.files.get(
        Attributes(
            record.inode,
            Kind.FILE,
            0,
            1,
            0,
            0,
            0,
            size,
            size,
            0,
            mtime_ns,
            0,
            record.change,
            record.version,
        )
    )
    file.kernel_version = record.kernel_version
    file.inline = record.inline
    file.is_removed_locally = record.is_removed_locally
    file.is_linkable = record.is_linkable
    file.locks = LockState(record.lock_session, record.fence)
    if record.unsynced_chunks:
        chunks = [UnsyncedChunk(*chunk) for chunk in record.unsynced_chunks]
        file.writes.unsynced.inherit(chunks, record.unsynced_ranges)
    if record.cached is not None:  # it shows whether the file has a name
        core.metadata.attributes.see(record.cached)
        core.metadata.attributes.invalidate(record.inode)
    return file


def _inherit_directory(core: Core, record: OpenDirectoryRecord) -> OpenDirectory:
    directory = OpenDirectory(record.attributes)
    directory.inode = record.inode
    if record.cached:  # the kernel extends a listing whose version is not known here
        directory.cached = directory.read = True
        core.metadata.kernel_listings.begin(record.inode)
        core.metadata.kernel_listings.forget(record.inode)
    return directory
