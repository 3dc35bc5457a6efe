"""An NFS client for tests: the blocking calls of libnfs 4.0 (nfsc/libnfs.h)."""

import ctypes
import os
from ctypes import byref, c_char_p, c_int, c_uint32, c_uint64, c_void_p
from itertools import count

from tidefs.tests.exports.gateway import ADDRESS, PACKAGES, STAFF, Gateway

TIMEOUT_MS = 60_000
_SIZE_AT = 7
"""In ``struct nfs_stat_64``, whose fields all have 64 bits."""
_numbers = count()


class _Lock(ctypes.Structure):
    """``struct nfs4_flock``."""

    _fields_ = (
        ("type", c_int),
        ("whence", c_int),
        ("pid", c_uint32),
        ("start", c_uint64),
        ("length", c_uint64),
    )


class NfsClient:
    """One user's connection to the guide's export. It caches nothing. Calls raise OSError.

    libnfs 4.0 gets sequence numbers wrong, on a local disk too. Use a new client after a failed
    open, after an unlock, and to lock a file that this client has created.
    """

    def __init__(self, gateway: Gateway, uid: int, gid: int = STAFF) -> None:
        self._gateway = gateway
        self._library = ctypes.CDLL(next(PACKAGES.glob("usr/lib/*/libnfs.so.*")))
        self._library.nfs_init_context.restype = c_void_p
        self._library.nfs_get_error.restype = c_char_p
        self._context = c_void_p(self._library.nfs_init_context())
        settings = {"version": 4, "uid": uid, "gid": gid, "dircache": 0, "timeout": TIMEOUT_MS}
        for name, value in settings.items():
            getattr(self._library, f"nfs_set_{name}")(self._context, value)
        # The server takes two connections with the default name for one client that has restarted.
        self._library.nfs4_set_client_name(self._context, f"client-{next(_numbers)}".encode())
        self.call("mount", ADDRESS, "/office")

    def call(self, name: str, *arguments: object) -> int:
        """Call ``nfs_NAME``, which may connect again."""
        encoded = [one.encode() if isinstance(one, str) else one for one in arguments]
        with self._gateway.network():
            result = getattr(self._library, f"nfs_{name}")(self._context, *encoded)
        if result < 0:
            raise OSError(-result, (self._library.nfs_get_error(self._context) or b"").decode())
        return result

    def open(self, path: str, flags: int = os.O_RDWR) -> c_void_p:
        """Open a file, and return its handle."""
        file = c_void_p()
        self.call("open2", path, flags, 0o664, byref(file))
        return file

    def read(self, file: c_void_p) -> bytes:
        """The first 1,000 bytes."""
        buffer = ctypes.create_string_buffer(1000)
        length = self.call("pread", file, c_uint64(0), c_uint64(len(buffer)), buffer)
        return buffer.raw[:length]

    def write(self, file: c_void_p, data: bytes, offset: int = 0) -> None:
        """libnfs 4.0 cannot send more than about 3 KB in one NFSv4 request."""
        self.call("pwrite", file, c_uint64(offset), c_uint64(len(data)), data)

    def size(self, file: c_void_p) -> int:
        """Query the size by the file handle alone, without the name or the state of the open."""
        fields = (c_uint64 * 17)()
        self.call("fstat64", file, fields)
        return fields[_SIZE_AT]

    def lock(self, file: c_void_p, kind: int, start: int, length: int) -> None:
        """F_SETLK with F_RDLCK, F_WRLCK or F_UNLCK."""
        self.call("fcntl", file, 0, byref(_Lock(kind, os.SEEK_SET, 1, start, length)))

    def close(self) -> None:
        """Disconnect."""
        self._library.nfs_destroy_context(self._context)
