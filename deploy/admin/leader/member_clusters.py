"""Converts between a cluster that a command has opened, and its ``Contact`` in a referral."""

import os
import shlex
import time
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path
from typing import NamedTuple

from ....fs import local_paths
from ....fs.access.keyring import Keyring, Limits, keyring_directory, limits_in
from ....fs.access.local_identity import local_identities
from ....fs.addresses import tcp_address
from ....fs.errors import Code, TideError
from ....fs.messages.hello import METASERVER
from ....fs.messages.meta import Status
from ....fs.messages.own_access import ANY_BUT_ROOT, ANY_USER
from ....fs.messages.referrals import Contact
from ....fs.ports.network_real import is_loopback, parse_address
from ...terminal.exits import Failure
from .rpc_client import ConnectionSettings
from .target import Target

HOUR_S = 3_600
DAY_H = 24


class Applicant(NamedTuple):
    """How this user is known to the home cluster. ``is_enrolled``: by a token, so that the user
    must not gain the rights of a directory's owner."""

    is_enrolled: bool = False
    limits: Limits = Limits()


OWNER = Applicant()


def applicant_with(identity: Path | None) -> Applicant:
    """The user of an identity for the home cluster. Blocks."""
    if not Keyring(keyring_directory()).is_of_access(identity):
        return OWNER
    return Applicant(is_enrolled=True, limits=limits_in(identity))


def contact_of(target: Target, status: Status) -> Contact:
    """The addresses of all metaservers, and those of the command line, which may be aliases.

    A wildcard stands for the server's host name. Loopback addresses are used only if there are no
    others, and Unix sockets only if there is no TCP address.
    """
    known = [
        _without_wildcard(address, server.host)
        for server in status.servers
        if server.role == METASERVER
        for address in server.addresses
    ]
    given = [_without_wildcard(address, "localhost") for address in target.addresses]
    found = sorted({*known, *given} or target.metaserver_addresses())
    over_tcp = [address for address in found if parse_address(address).host]
    addresses = [*filter(_is_public, found)] or over_tcp or found
    directory = "" if target.cluster is None else str(target.cluster.directory)
    return Contact(status.cluster, addresses, bool(over_tcp), directory)


def _without_wildcard(address: str, host: str) -> str:
    parsed = parse_address(address)
    with suppress(ValueError):
        if ip_address(parsed.host).is_unspecified:
            return tcp_address(host or "localhost", parsed.port)
    return address


def _is_public(address: str) -> bool:
    host = parse_address(address).host
    return bool(host) and not is_loopback(host)


def reach_limit(contact: Contact) -> str:
    """The warning if other machines cannot follow a referral; otherwise empty."""
    if any(map(_is_public, contact.addresses)):
        return ""
    return f"only this machine can follow a referral to {contact.name}: {_publishing(contact)}"


def _publishing(contact: Contact) -> str:
    return (
        f"`tidefs access enable {_directory_of(contact)} --address HOST` puts that cluster on"
        " the network; then repeat `tidefs volume link`"
    )


def member_target(contact: Contact, applicant: Applicant = OWNER, volume: str = "") -> Target:
    """The cluster to which a referral leads, with this user's own rights there. Blocks.

    Raises ACCESS_DENIED with the remedy, for which ``volume`` is the name of the linked volume.
    """
    if not applicant.is_enrolled and os.path.isabs(contact.directory):
        with suppress(Failure, OSError):
            found = Target(contact.directory).cluster
            is_usable = found is not None and os.access(found.socket_directory(), os.X_OK)
            if found is not None and is_usable and found.file.cluster == contact.cluster:
                return Target(contact.directory)
    remote = [address for address in contact.addresses if address.startswith("tcp:")]
    if not remote and (applicant.is_enrolled or contact.directory):
        raise TideError(
            Code.ACCESS_DENIED,
            f"the member cluster {contact.name} is not on the network, and this user cannot use its"
            f" directory: {_publishing(contact)}",
        )
    identity = keyring_directory() / os.path.basename(contact.cluster)
    is_stored = local_paths.exists(identity / "key.pem", if_unknown=True)
    if remote and not is_stored and (applicant.is_enrolled or not _may_be_own(contact)):
        raise TideError(Code.ACCESS_DENIED, lacks_access(contact, applicant, volume))
    try:
        pinned = ConnectionSettings(contact.cluster, identity)
        return Target(",".join(remote or contact.addresses), pinned)
    except Failure as failure:
        raise TideError(Code.INVALID, f"a referral: {failure.message}") from None


def _may_be_own(contact: Contact) -> bool:
    """Whether this user may own the cluster. If one on loopback is stopped, that shows later."""
    return not any(map(_is_public, contact.addresses)) or any(local_identities(contact.cluster))


def granting(contact: Contact, *options: str) -> str:
    """The command with which the owner of a cluster grants access. It needs the directory."""
    return f"`tidefs access add {_directory_of(contact)} {shlex.join(['NAME', *options])}`"


def _options_for(limits: Limits, volume: str) -> list[str]:
    """The options of `tidefs access add` that carry limits over to a member cluster. Its paths
    differ, so a limit to a directory becomes one to the linked volume."""
    options = ["--volume", volume or "VOLUME"] if limits.volume else []
    if limits.read_only:
        options.append("--read-only")
    if limits.uid == ANY_BUT_ROOT:
        options.append("--shared")
    elif limits.gid is not None:
        options += ["--user", "USER"]
    elif limits.uid not in (None, ANY_USER):
        groups = ",".join(map(str, limits.groups))
        options += ["--user", f"{limits.uid}:{groups}".rstrip(":")]
    options = options or ["--trusted"]
    if limits.until_s:
        hours = max(1, (limits.until_s - int(time.time())) // HOUR_S)
        options += ["--for", f"{hours}h" if hours < 2 * DAY_H else f"{hours // DAY_H}d"]
    return options


def _directory_of(contact: Contact) -> str:
    return shlex.quote(contact.directory or "DIR")


def lacks_access(contact: Contact, applicant: Applicant, volume: str) -> str:
    """The cause and the remedy if a member cluster does not accept this user."""
    command = granting(contact, *_options_for(applicant.limits, volume))
    if applicant.is_enrolled and applicant.limits.uid is None:
        command += " with any --user and --for that this machine has in the home cluster"
    return (
        f"this user has no access to the member cluster {contact.name}: ask its owner for"
        f" {command}, and run `tidefs ls tidefs://TOKEN@{contact.name}/` with the token"
    )
