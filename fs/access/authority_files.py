"""The files of a cluster's certificate authority.

::

    authority.pem      its certificate
    authority.key      its private key, where the cluster was closed

The first leader that finds the key takes both over into the state.
"""

from ..ports.disk import Disk

AUTHORITY = "authority.pem"
AUTHORITY_KEY = "authority.key"


class AuthorityFiles:
    """The files in one directory."""

    def __init__(self, disk: Disk) -> None:
        self._disk = disk

    @property
    def disk(self) -> Disk:
        """The directory."""
        return self._disk

    def text(self, path: str) -> str:
        """The content of a file; empty when there is none."""
        if not self._disk.exists(path):
            return ""
        file = self._disk.open(path)
        try:
            return (file.read_nowait(0, file.size()) or b"").decode(errors="replace")
        finally:
            file.close()
