"""An SMB client for what ``smbclient`` cannot do: locks, oplocks, files that stay open.

It needs the extra ``test-full``, so import it inside a fixture.
"""

import uuid

from smbprotocol.change_notify import CompletionFilter, FileSystemWatcher
from smbprotocol.connection import Connection
from smbprotocol.exceptions import SMBResponseException
from smbprotocol.open import (
    CreateDisposition,
    FilePipePrinterAccessMask,
    ImpersonationLevel,
    LockFlags,
    Open,
    RequestedOplockLevel,
    ShareAccess,
    SMB2LockElement,
)
from smbprotocol.session import Session
from smbprotocol.tree import TreeConnect
from tidefs.tests.exports.gateway import ADDRESS, Gateway

_LOCK_NOT_GRANTED = 0xC0000055


class SmbClient:
    """One user's connection to the guide's share."""

    def __init__(self, gateway: Gateway, user: str, password: str) -> None:
        self._connection = Connection(uuid.uuid4(), ADDRESS)
        with gateway.network():
            self._connection.connect()
        session = Session(self._connection, user, password, auth_protocol="ntlm")
        session.connect()
        self._share = TreeConnect(session, r"\\gateway\office")
        self._share.connect()

    def open(self, name: str) -> Open:
        """Open a directory or a file, which is created if necessary, and ask for an oplock."""
        file = Open(self._share, name)
        file.create(
            ImpersonationLevel.Impersonation,
            FilePipePrinterAccessMask.GENERIC_READ | FilePipePrinterAccessMask.GENERIC_WRITE,
            0,
            ShareAccess.FILE_SHARE_READ | ShareAccess.FILE_SHARE_WRITE,
            CreateDisposition.FILE_OPEN_IF,
            0,
            oplock_level=RequestedOplockLevel.SMB2_OPLOCK_LEVEL_BATCH,
        )
        return file

    def try_lock(self, file: Open, start: int, length: int) -> bool:
        """Whether an exclusive lock is granted at once."""
        lock = SMB2LockElement()
        lock["offset"], lock["length"] = start, length
        lock["flags"] = (
            LockFlags.SMB2_LOCKFLAG_EXCLUSIVE_LOCK | LockFlags.SMB2_LOCKFLAG_FAIL_IMMEDIATELY
        )
        try:
            file.lock([lock])
        except SMBResponseException as error:
            if error.status != _LOCK_NOT_GRANTED:
                raise
            return False
        return True

    def watch(self, directory: str) -> FileSystemWatcher:
        """Ask for the next change of names in a directory."""
        watcher = FileSystemWatcher(self.open(directory))
        watcher.start(CompletionFilter.FILE_NOTIFY_CHANGE_FILE_NAME)
        return watcher

    def close(self) -> None:
        """Close all files, and disconnect."""
        self._connection.disconnect()
