"""Lists the identities that a replacement of the authority renews, with the progress of each."""

from collections.abc import Iterable
from hashlib import sha256

from ...fs.access.trust import wanted_stage
from ...fs.codec import pack
from ...fs.messages.authority import OWNER_ROLE, Holder, KeyRecord, Phase, Replacement, Trust
from ...fs.messages.hello import CHUNKSERVER, CLIENT, METASERVER
from ...fs.messages.raft import Configuration
from ..state.machine import State
from ..state.tables.key_records import ROLES, Rotation

NAMED_MAX = 8
"""The most machines that one message names."""


def trust_in(state: State, rotation: Rotation) -> Trust:
    """The trust settings that all processes must accept. The cluster must have an authority."""
    authority = state.authority()
    assert authority is not None, "only a secured cluster has identities"
    successor = [rotation.successions[-1].certificate] if rotation.next_key else []
    return Trust(rotation.phase, [authority[0], *successor], list(rotation.pins))


def members_of(group: Configuration) -> list[int]:
    """The ids of all voters and learners."""
    return sorted({*group.voters, *group.voters_before, *group.learners})


def owner_number(key: bytes) -> int:
    """The number in the record of an owner without a sponsor."""
    return int.from_bytes(key[:8])


def replacement_in(state: State, group: Configuration, now_s: int, owner: bytes) -> Replacement:
    """The progress of the replacement. ``owner``: the key id of an owner that a new replacement
    would also renew."""
    rotation = state.tables.key_records.rotation()
    trust = trust_in(state, rotation)
    stage, members = wanted_stage(trust), members_of(group)
    records = {(one.role, one.number): one for one in state.tables.key_records.of(*ROLES)}
    accesses = state.accesses()
    enrolled = [one for one in accesses if not one.token]

    hosts = {member.server: member.host for member in group.places}
    machines = {(METASERVER, server): hosts.get(server, "") for server in members}
    machines |= {(CHUNKSERVER, one.server): one.host for one in state.chunkservers().values()}
    for access in enrolled:
        if not 0 < access.until_s <= now_s:
            machines[CLIENT, access.number] = access.name
        for named in access.servers:
            if named in machines:
                machines[named] = access.name
    for role, number in records:
        if role == OWNER_ROLE and number in members:
            machines[role, number] = machines[METASERVER, number]
        elif role == OWNER_ROLE and rotation.phase is not Phase.STEADY:
            machines[role, number] = "an administrator's machine"
    is_listed = any(records[named].key == owner for named in machines if named in records)
    if owner and not is_listed and rotation.phase is Phase.STEADY:
        named = OWNER_ROLE, owner_number(owner)
        machines[named] = "an administrator's machine"
        known = records.get(named)
        records[named] = KeyRecord(*named, owner, known.stage if known else b"", "this command")

    holders = []
    for named, machine in machines.items():
        record = records.get(named) or KeyRecord(*named, b"")
        holders.append(Holder(*named, machine, record.key, record.origin, record.stage == stage))
    tokens = [one.name for one in accesses if one.token]
    demoted = [
        one.name
        for one in enrolled
        if any(role == METASERVER and server not in members for role, server in one.servers)
    ]
    listed = [(one.role, one.number, one.key) for one in holders]
    digest = sha256(pack((trust.authorities, listed, tokens, demoted))).digest()
    return Replacement(rotation.phase, rotation.generation, holders, tokens, demoted, digest)


def machines_of(holders: Iterable[Holder]) -> str:
    """The names of the holders' machines, for a message."""
    names = sorted({one.machine or f"{one.role} {one.number:016x}" for one in holders})
    more = f" and {len(names) - NAMED_MAX} more" if len(names) > NAMED_MAX else ""
    return ", ".join(names[:NAMED_MAX]) + more
