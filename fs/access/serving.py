"""The network of a server that only machines with access may use."""

from __future__ import annotations

from pathlib import Path

from ..errors import Code, TideError
from ..messages.hello import Refusal
from ..ports import Ports
from ..ports.disk import Disk
from ..rpc.connection import REFUSAL
from ..rpc.frames import encode
from ..tls.network import TlsNetwork
from .authority_files import AUTHORITY, AuthorityFiles
from .keyring import credentials_in

WANTS_TLS = Refusal(
    Code.ACCESS_DENIED,
    "this server lets in only who has access: ask for a token, which `tidefs access add` prints;"
    " a machine that has used one must name the server as it did then",
)


def secured(ports: Ports, identity: str, access: Disk) -> tuple[Ports, AuthorityFiles]:
    """The ports with TLS, and the files in the folder ``access``. ``identity``: the folder with the
    certificate of the server."""
    files = AuthorityFiles(access)
    authority = files.text(AUTHORITY)
    if not authority:
        raise TideError(
            Code.BAD_CONFIG, f"{identity} has no {AUTHORITY}: copy the whole folder of this server"
        )
    own = credentials_in(Path(identity), authority)
    refusal = b"".join(encode((REFUSAL, WANTS_TLS.code, WANTS_TLS.detail)))
    network = TlsNetwork(ports.network, own, refusal)
    return ports._replace(network=network), files
