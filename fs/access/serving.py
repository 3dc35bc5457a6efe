"""The network of a server that only machines with access may use."""

from __future__ import annotations

from pathlib import Path

from ..errors import Code, TideError
from ..messages.hello import Refusal
from ..ports import Ports
from ..ports.disk import Disk
from ..rpc.connection import REFUSAL
from ..rpc.frames import encode
from .authority_files import AUTHORITY, AuthorityFiles
from .identity_files import IdentityFiles
from .identity_network import IdentityNetwork
from .keyring import credentials_in

WANTS_TLS = Refusal(
    Code.ACCESS_DENIED,
    "this server lets in only who has access: ask for a token, which `tidefs access add` prints;"
    " a machine that has used one must name the server as it did then",
)


def secured(ports: Ports, identity: str, access: str, disk: Disk) -> tuple[Ports, AuthorityFiles]:
    """The ports with TLS, and the files in the directory ``access``, which is the root of ``disk``.
    ``identity``: the directory with the certificate of the server."""
    files = AuthorityFiles(disk)
    authority = files.text(AUTHORITY)
    if not authority:
        raise TideError(
            Code.BAD_CONFIG, f"{identity} has no {AUTHORITY}: copy the whole folder of this server"
        )
    credentials_in(Path(identity), authority)  # checks the permissions of the key
    refusal = b"".join(encode((REFUSAL, WANTS_TLS.code, WANTS_TLS.detail)))
    network = IdentityNetwork(ports, IdentityFiles(Path(identity), Path(access)), refusal)
    return ports._replace(network=network), files
