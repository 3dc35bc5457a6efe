"""The files of a cluster's certificate authority.

::

    authority.pem      its certificate
    authority.key      its private key, on the machine that secured the cluster

The first leader that finds the key imports both into the replicated state.
"""

from ..ports.disk import Disk

AUTHORITY = "authority.pem"
AUTHORITY_KEY = "authority.key"


class AuthorityFiles:
    """The authority's files in one directory."""

    def __init__(self, disk: Disk) -> None:
        self.disk = disk

    def text(self, path: str) -> str:
        """Return the content of a file, or an empty string if it does not exist."""
        if not self.disk.exists(path):
            return ""
        file = self.disk.open(path)
        try:
            return (file.read_nowait(0, file.size()) or b"").decode(errors="replace")
        finally:
            file.close()
