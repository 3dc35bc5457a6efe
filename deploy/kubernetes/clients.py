"""Gives the administration pod and the pods of the CSI driver their identities.

The administration pod issues an owner identity for itself, and enrols the driver once. The pods of
the driver share that identity through a Secret, so their nodes never receive the authority's key.
"""

import tempfile
from collections.abc import Sequence
from pathlib import Path

import trio

from ...fs import local_paths
from ...fs.access.identity_files import AUTHORITY, CERTIFICATE, KEY
from ...fs.access.identity_network import renew_directory
from ...fs.access.keyring import Keyring, keyring_directory
from ...fs.access.tokens import enrol
from ...fs.errors import TideError
from ...fs.messages.access import OWNER, Access, Enrolled, RemoveAccess
from ...fs.messages.hello import CLIENT
from ...fs.ports.network import Principal
from ...fs.ports.randomness import RealRandomness
from ...fs.ports.real import real_ports
from ...fs.tls.certificates import (
    certificates_in,
    holder_of,
    is_key_of,
    issue,
    new_key,
    public_key_of,
)
from ..admin.access.enrolment import authorise, with_leader
from ..admin.access.joining import split_token
from ..admin.leader.target import Target
from ..local_cluster.access import write_secrets
from ..local_cluster.cluster_file import new_server_id
from ..terminal.exits import Exit, Failure
from .api import Secret, Secrets
from .cluster_secret import ClusterSecret
from .patience import patiently

FILES = (AUTHORITY, CERTIFICATE, KEY)
"""The keys of the driver's Secret."""


def become_owner(secret: ClusterSecret, addresses: Sequence[str]) -> str:
    """Store an owner identity for these addresses in the keyring. Returns the cluster's id."""
    record = patiently(secret.existing)
    key = new_key()
    principal = Principal(record.cluster, CLIENT, OWNER)
    enrolled = Enrolled(record.cluster, issue(record.authority, principal, public_key_of(key)))
    Keyring(keyring_directory()).store(enrolled, key, record.authority.certificate, addresses)
    return record.cluster


def enrol_driver(secrets: Secrets, name: str, cluster: str, target: Target) -> str:
    """Enrol the driver and store its identity in the Secret ``name``, unless the Secret has an
    identity of this cluster, which is then renewed. Waits for a leader only in the first case.
    Returns a message."""
    found = patiently(lambda: secrets.read(name))
    holder = None if found is None else holder_of(found.data.get(CERTIFICATE, b""))
    if found is not None and holder is not None and holder.cluster == cluster:
        outcome = _renew(secrets, found, target.addresses)
        return f"the Secret {name} has the identity of the CSI driver; {outcome}"
    # With a fixed name, a second pod would revoke the identity that the first pod has stored.
    machine = f"csi-driver-{RealRandomness().bytes(4).hex()}"
    files = patiently(lambda: _enrol(target, machine))

    def store() -> bool:
        if secrets.create(name, files) if found is None else secrets.update(found, files):
            return True
        stored = secrets.read(name)  # the reply to an earlier attempt may have been lost
        return stored is not None and stored.data.get(KEY) == files[KEY]

    if not patiently(store):
        patiently(lambda: with_leader(target, lambda session: session.call(RemoveAccess(machine))))
        return f"another pod has stored the identity of the CSI driver in the Secret {name}"
    return f"enrolled the CSI driver as {machine}, and stored its identity in the Secret {name}"


def _renew(secrets: Secrets, found: Secret, addresses: Sequence[str]) -> str:
    """Renew the identity in the Secret, so that no new pod trusts a retired authority. Returns a
    message. A failure must not keep the administration pod from starting."""
    before = {file: found.data.get(file, b"") for file in FILES}

    with tempfile.TemporaryDirectory() as name:
        write_secrets(Path(name), list(before.items()))
        try:
            trio.run(renew_directory, real_ports(), Path(name), addresses)
        except TideError as error:
            return f"warning: it cannot be renewed: {error.detail}"
        files = {file: Path(name, file).read_bytes() for file in FILES}
    if len(certificates_in(files[AUTHORITY])) > 1:
        return "restart this pod when the replacement of the authority is complete"
    if files != before and patiently(lambda: secrets.update(found, files)):
        return "renewed it for the new authority"
    return "left it unchanged"


def _enrol(target: Target, machine: str) -> dict[str, bytes]:
    """Grant unlimited access, redeem its token, and return the files of the identity."""
    access = Access(new_server_id(), machine)
    invitation = with_leader(target, lambda session: authorise(session, target, access))
    token, _ = split_token(invitation)
    assert token is not None
    with tempfile.TemporaryDirectory() as name:
        enrolled = trio.run(enrol, real_ports(), target.addresses, token, Keyring(Path(name)))
        return {file: Path(name, enrolled.cluster, file).read_bytes() for file in FILES}


def adopt_identity(directory: Path, addresses: Sequence[str]) -> str:
    """Copy the identity in a mounted Secret into the keyring, where it is private and can be
    renewed. Returns the cluster's id."""
    authority, certificate, key = (
        path.read_bytes() if local_paths.exists(path := directory / file) else b"" for file in FILES
    )
    holder = holder_of(certificate)
    is_complete = certificates_in(authority) and is_key_of(certificate, key)
    if holder is None or holder.role != CLIENT or not is_complete:
        raise Failure(
            Exit.CONFIG,
            f"{directory} has no identity of a client: create the Secret from {', '.join(FILES)} in"
            " ~/.config/tidefs/identities/CLUSTER of an enrolled machine",
        )
    Keyring(keyring_directory()).store(
        Enrolled(holder.cluster, certificate), key, authority, addresses
    )
    return holder.cluster
