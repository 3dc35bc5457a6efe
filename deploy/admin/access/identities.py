"""Issues identities for servers that are started from configuration files, and for their owner."""

from collections.abc import Sequence
from pathlib import Path

from ....chunkserver.config import ChunkserverConfig
from ....fs import local_paths
from ....fs.access.identity_files import (
    AUTHORITY,
    AUTHORITY_KEY,
    CERTIFICATE,
    KEY,
    PINS,
    IdentityFiles,
)
from ....fs.access.keyring import Keyring, keyring_directory
from ....fs.errors import TideError
from ....fs.messages.access import OWNER, Enrolled
from ....fs.messages.hello import CHUNKSERVER, CLIENT, METASERVER
from ....fs.ports.network import Principal
from ....fs.process.config import load
from ....metaserver.config import MetaserverConfig
from ...local_cluster import access
from ...terminal.exits import Exit, Failure

ServerConfig = MetaserverConfig | ChunkserverConfig
_KINDS: dict[str, type[ServerConfig]] = {
    METASERVER: MetaserverConfig,
    CHUNKSERVER: ChunkserverConfig,
}


def issue_identities(directory: Path, paths: Sequence[str]) -> dict[str, Path]:
    """Create an identity directory below ``directory`` for the server of each configuration file.
    Returns the directories by file."""
    configs = {path: _load(path) for path in paths}
    cluster, *others = sorted({config.cluster for config in configs.values()})
    if others:
        raise Failure(
            Exit.USAGE, f"these files are of clusters {cluster} and {others[0]}: give those of one"
        )
    addresses = sorted({server for config in configs.values() for server in _metaservers(config)})
    try:
        access.create_authority(directory, cluster)
        _check_not_replaced(directory, cluster)
        certificate, key = _issue(directory, Principal(cluster, CLIENT, OWNER))
        authority = access.authority(directory).encode()
        Keyring(keyring_directory()).store(
            Enrolled(cluster, certificate), key, authority, addresses
        )
        return {path: _identify(directory, config) for path, config in configs.items()}
    except OSError as error:
        raise Failure(
            Exit.MISSING_PREREQUISITE,
            f"{error.filename}: {error.strerror}; choose a writable directory",
        ) from None


def _check_not_replaced(directory: Path, cluster: str) -> None:
    """Raise Failure if this user's identity shows that the authority in ``directory`` was, or is
    being, replaced."""
    own = keyring_directory() / cluster
    if not local_paths.exists(own / PINS):
        return
    trusted = IdentityFiles(own, own).read()
    if trusted.pins or trusted.authorities != [access.authority(directory).encode()]:
        raise Failure(
            Exit.FAILURE,
            f"the authority in {directory} was replaced, or is being replaced: afterwards, copy"
            f" {AUTHORITY} and {AUTHORITY_KEY} from the identity directory of a metaserver to"
            f" {directory / access.ACCESS}",
        )


def _load(path: str) -> ServerConfig:
    errors = {}
    for role, kind in _KINDS.items():
        try:
            return load(path, kind)
        except TideError as error:
            errors[role] = error.detail
    raise Failure(Exit.CONFIG, "\n".join(f"as a {role}'s: {why}" for role, why in errors.items()))


def _metaservers(config: ServerConfig) -> list[str]:
    if isinstance(config, ChunkserverConfig):
        return config.metaservers
    return [*config.listen, *(address for member in config.members for address in member.addresses)]


def _identify(directory: Path, config: ServerConfig) -> Path:
    role = METASERVER if isinstance(config, MetaserverConfig) else CHUNKSERVER
    certificate, key = _issue(directory, Principal(config.cluster, role, config.server))
    shared = [AUTHORITY, AUTHORITY_KEY] if role == METASERVER else [AUTHORITY]
    files = [(name, (directory / access.ACCESS / name).read_bytes()) for name in shared]
    own = directory / f"{role}-{config.server}"
    access.write_secrets(own, [*files, (KEY, key), (CERTIFICATE, certificate)])
    return own


def _issue(directory: Path, principal: Principal) -> tuple[bytes, bytes]:
    made = access.issued(directory, principal)
    if made is None:
        raise Failure(
            Exit.MISSING_PREREQUISITE,
            f"{directory} lacks the authority's key: use the directory in which the authority was"
            " created",
        )
    return made
