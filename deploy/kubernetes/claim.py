"""The files on the persistent volume claim of a server.

::

    data/            the server's data directory, whose identity file names the cluster and the id
    identity/        the server's TLS identity; a metaserver also has the authority's key
    number           a metaserver's random number, from its first start until data/ is formatted
    published.pem    the last authority that a metaserver shared with the cluster's Secret
"""

import tomllib
from pathlib import Path

from ...fs.access.authority_files import AUTHORITY, AUTHORITY_KEY
from ...fs.access.identity_files import CERTIFICATE, KEY, IdentityFiles
from ...fs.errors import TideError
from ...fs.messages.hello import METASERVER
from ...fs.ports.network import Principal
from ...fs.process.identity import IDENTITY
from ...fs.tls.certificates import Authority, issue, new_key, public_key_of
from ...fs.tls.signatures import is_key_of
from ..exits import Exit, Failure
from ..local_cluster.access import write_secrets
from ..local_cluster.cluster_file import new_server_id

NUMBER, PUBLISHED = "number", "published.pem"


class Claim:
    """The mounted claim of a server with this role. The methods raise OSError."""

    def __init__(self, directory: Path, role: str) -> None:
        self.data = directory / "data"
        self.identity = directory / "identity"
        self._directory = directory
        self._role = role

    def owner(self) -> Principal | None:
        """The server for which the data directory is formatted; None if it is not formatted."""
        try:
            found = tomllib.loads((self.data / IDENTITY).read_text())
            owner = Principal(found["cluster"], found["role"], found["server"])
        except FileNotFoundError:
            return None
        except (ValueError, KeyError):
            raise Failure(Exit.FOREIGN, f"{self.data / IDENTITY} is damaged") from None
        if owner.role != self._role:
            raise Failure(
                Exit.FOREIGN,
                f"{self.data} belongs to a {owner.role}, not to a {self._role}: bind the pod's"
                " claim to its own volume",
            )
        return owner

    def number(self) -> int:
        """The number of an unformatted claim, which is the same after an interruption."""
        if not (self._directory / NUMBER).exists():
            write_secrets(self._directory, [(NUMBER, str(new_server_id()).encode())])
        return int((self._directory / NUMBER).read_bytes())

    def forget_number(self) -> None:
        """Delete the number, so that a claim whose data directory is lost counts as a new claim."""
        if (self._directory / NUMBER).exists():
            (self._directory / NUMBER).unlink()
            # This write syncs the directory, and with it the deletion.
            self.set_published(self.published())

    def has_identity(self, owner: Principal) -> bool:
        """Whether the claim has a complete TLS identity of this server."""
        try:
            trust_state = IdentityFiles(self.identity, self.identity).read()
            key = (self.identity / KEY).read_bytes()
        except (TideError, FileNotFoundError):
            return False
        return trust_state.own().principal == owner and is_key_of(trust_state.certificate, key)

    def issue_identity(self, owner: Principal, authority: Authority) -> None:
        """Store a new TLS identity."""
        key = new_key()
        files = [(AUTHORITY, authority.certificate), (KEY, key)]
        if self._role == METASERVER:
            files.append((AUTHORITY_KEY, authority.key))
            self.set_published(authority.certificate)
        certificate = issue(authority, owner, public_key_of(key))
        write_secrets(self.identity, [*files, (CERTIFICATE, certificate)])

    def protect_keys(self) -> None:
        """Undo the kubelet's ``chmod g+rw`` for ``fsGroup``: a server refuses such a key."""
        for path in (self.identity / KEY, self.identity / AUTHORITY_KEY):
            if path.exists() and path.stat().st_mode & 0o077:
                path.chmod(0o600)

    def published(self) -> bytes:
        """The certificate of the last authority that was on both this claim and the Secret."""
        path = self._directory / PUBLISHED
        return path.read_bytes() if path.exists() else b""

    def set_published(self, certificate: bytes) -> None:
        """Record that this claim and the Secret have this authority."""
        write_secrets(self._directory, [(PUBLISHED, certificate)])
