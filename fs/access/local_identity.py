"""Finds the identity of a cluster directory of this machine, for a client that has only an address.

The command line of a running server names its directory. Only the permissions of that directory
decide who gets the identity: its owner, and root. Nothing is registered, so the result depends
neither on the user's home directory nor on the name by which the client reaches the server.
"""

import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from .. import local_paths
from ..errors import TideError
from ..messages.authority import Renewal
from ..tls.certificates import examine, is_key_of
from .identity_files import AUTHORITY, CERTIFICATE, IDENTITY, KEY, IdentityFiles

SOCKETS = "run"
"""The subdirectory of a cluster directory that has the sockets, and the identity of their users."""


class LocalIdentity(IdentityFiles):
    """The identity in a cluster directory. The servers of that directory renew it."""

    def apply(self, renewal: Renewal) -> bool:
        """Store nothing: root must not write to a path that another user has chosen."""
        return False


def local_identities(cluster: str) -> Iterator[LocalIdentity]:
    """The identities for a cluster that this user can read beside running servers. Blocks."""
    for directory in dict.fromkeys(_cluster_directories()):
        files = LocalIdentity(directory / SOCKETS / IDENTITY, directory / SOCKETS / IDENTITY)
        paths = (files.directory / name for name in (AUTHORITY, CERTIFICATE, KEY))
        if all(local_paths.is_file(path, if_unknown=False) for path in paths):
            with suppress(TideError):
                if files.read().own().principal.cluster == cluster:
                    yield files


def local_identity_for(server_certificate: bytes) -> LocalIdentity | None:
    """The identity that the holder of a certificate accepts, if this user can read one. Blocks.

    Any user can start a process with the command line of a server, and certificates are public. So
    the server's own authority must have issued the identity, and its key must be present.
    """
    for files in local_identities(examine(server_certificate, ()).principal.cluster):
        with suppress(TideError, OSError):
            trust_state = files.read()
            issuer = examine(server_certificate, trust_state.authorities).issuer
            key = (files.directory / KEY).read_bytes()
            is_sibling = bool(issuer) and issuer == trust_state.own().issuer
            if is_sibling and is_key_of(trust_state.certificate, key):
                return files
    return None


def _cluster_directories() -> Iterator[Path]:
    """The directory of each server that this user may own, the user's own servers first. A server
    runs as ``python -m tidefs.deploy ROLE --config DIR/NAME/config.toml`` (proc_pid_cmdline(5))."""
    user = os.geteuid()
    owners = {}
    with suppress(OSError):
        for name in filter(str.isdigit, os.listdir("/proc")):
            with suppress(OSError):  # the process has ended
                owners[name] = os.stat(f"/proc/{name}").st_uid
    for name in sorted(owners, key=lambda name: owners[name] != user):
        if user in (0, owners[name]):
            with suppress(OSError):
                words = Path(f"/proc/{name}/cmdline").read_bytes().rstrip(b"\0").split(b"\0")
                if b"tidefs.deploy" in words and words[-2:-1] == [b"--config"]:
                    yield Path(os.fsdecode(words[-1])).parent.parent
