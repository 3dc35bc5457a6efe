"""Access control in the simulated cluster, without TLS: a connection's host is its identity."""

from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from tidefs.fs.access.identity_files import AUTHORITY_KEY, AuthorityFiles
from tidefs.fs.ids import ROOT
from tidefs.fs.messages.access import OWNER, Access, AddAccess
from tidefs.fs.messages.hello import CHUNKSERVER, CLIENT, METASERVER
from tidefs.fs.messages.meta import Lookup
from tidefs.fs.ports.network import Principal

from ..workloads.callers import Metaservers
from .checkers.model import Path
from .cluster import Cluster
from .user import CALLER, MountRoot


class PlaceholderAuthority(AuthorityFiles):
    """An authority that issues no certificates. Its signing key is the same in every run."""

    def __init__(self) -> None:
        """No disk is needed."""

    def text(self, path: str) -> str:
        if path != AUTHORITY_KEY:
            return path
        key = ec.derive_private_key(31, ec.SECP256R1())
        return key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode()


def identify_hosts(cluster: Cluster, cluster_id: str) -> None:
    """Make the network report the principal at the other end of each connection."""

    def principal(host: str) -> Principal:
        roles = ((METASERVER, cluster.metaservers), (CHUNKSERVER, cluster.chunkservers))
        for role, servers in roles:
            for server in servers:
                if server.host == host:
                    return Principal(cluster_id, role, server.place.server)
        access = cluster.accesses.get(host)
        return Principal(cluster_id, CLIENT, OWNER if access is None else access.number)

    cluster.network.speaker_of = principal


async def limit(
    cluster: Cluster, metaservers: Metaservers, host: str, base: Path, limits: str
) -> None:
    """Limit a host to the ``volume`` or ``directory`` at ``base``, or to one ``user``."""
    number = 1 + len(cluster.accesses)
    if limits == "user":
        access = Access(number, host, uid=CALLER.uid, groups=[CALLER.gid])
    else:
        root = (await metaservers.call(Lookup(ROOT, base[0]))).attributes.inode
        access = Access(number, host, volume=root if limits == "volume" else -root)
        cluster.mount_roots[host] = MountRoot(root, base)
    cluster.trace.note("fault", f"{host} is limited: {access}")
    await metaservers.call(AddAccess(access))
    cluster.accesses[host] = access
