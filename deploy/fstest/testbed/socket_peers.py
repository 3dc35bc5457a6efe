"""Finds the working directory of the local process at the other end of a connection."""

import os
import socket
import struct
import sys
from collections.abc import Collection
from contextlib import suppress

UCRED = struct.Struct("iII")
"""The result of SO_PEERCRED (unix(7)): pid, uid, gid."""


def directory_of_peer(connection: socket.socket, candidates: Collection[str]) -> str:
    """Empty if it is unknown. For TCP, only processes in the ``candidates`` are examined."""
    if connection.family == socket.AF_UNIX:
        credentials = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, UCRED.size)
        return _link(f"/proc/{UCRED.unpack(credentials)[0]}/cwd")
    with suppress(OSError):  # the connection has ended
        wanted = _socket_of_peer(connection)
        for pid in filter(str.isdigit, os.listdir("/proc")):
            if (directory := _link(f"/proc/{pid}/cwd")) in candidates and wanted in _files(pid):
                return directory
    return ""


def _socket_of_peer(connection: socket.socket) -> str:
    """Its name in /proc/PID/fd. See Documentation/networking/proc_net_tcp.rst."""
    ends = [
        f"{int.from_bytes(socket.inet_aton(host), sys.byteorder):08X}:{port:04X}"
        for host, port in (connection.getpeername(), connection.getsockname())
    ]
    with open("/proc/net/tcp") as table:
        inode = next((line.split()[9] for line in table if " ".join(ends) in line), "")
    return f"socket:[{inode}]"


def _files(pid: str) -> list[str]:
    try:
        return [_link(f"/proc/{pid}/fd/{number}") for number in os.listdir(f"/proc/{pid}/fd")]
    except OSError:
        return []


def _link(path: str) -> str:
    try:
        return os.readlink(path)
    except OSError:
        return ""
