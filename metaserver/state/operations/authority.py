"""Replacing the certificate authority: RecordKey, BeginReplacement, AdvanceReplacement."""

from msgspec.structs import replace

from ....fs.codec import Buffer
from ....fs.errors import Code, TideError
from ....fs.messages.authority import KEY_ID_BYTES, KeyRecord, Phase, Succession
from ....fs.messages.base import Done, Message
from ....fs.messages.hello import CHUNKSERVER, METASERVER
from ..effects import AccessChanged, Context
from ..entries import AdvanceReplacement, BeginReplacement, ForceReplacement, RecordKey
from ..keys import NUMBER_MAX
from ..tables.catalog import Tables
from ..tables.key_records import ROLES, Rotation
from ..versions import AUTHORITY_REPLACEMENT
from .access import check_no_replacement, check_secured
from .registry import Perform, operation

SUCCESSIONS_MAX = 16
"""A machine that missed more replacements needs a new token."""


@operation(RecordKey)
def record_key(tables: Tables, request: RecordKey, payload: Buffer) -> Perform:
    """Apply ``RecordKey``."""
    check_replaceable(tables)
    record, records = request.record, tables.key_records
    _check_record(record)
    before, rotation = records.get(record.role, record.number), records.rotation()
    is_new = before is None or before.key != record.key
    if is_new and not request.is_vouched:
        check_no_replacement(tables)
    if before is not None and not is_new:
        record = replace(before, stage=record.stage or before.stage)

    def perform(context: Context) -> Message:
        records.put(record)
        if is_new and rotation.phase is not Phase.STEADY:
            records.put_rotation(replace(rotation, pins=_pins(tables)))
        return Done()

    return perform


@operation(BeginReplacement)
def begin_replacement(tables: Tables, request: BeginReplacement, payload: Buffer) -> Perform:
    """Apply ``BeginReplacement``."""
    check_replaceable(tables)
    check_no_replacement(tables)
    for record in request.records:
        _check_record(record)
    records, approved = tables.key_records, {(one.role, one.number) for one in request.records}
    members = {(METASERVER, server) for server in request.members}

    def perform(context: Context) -> Message:
        for access in list(tables.accesses.all()):
            retained = [one for one in access.servers if one[0] != METASERVER or one in members]
            if access.token:
                tables.accesses.remove(access)
            elif retained != access.servers:
                tables.accesses.put(replace(access, servers=retained))
        for record in list(records.of(*ROLES)):
            if (record.role, record.number) not in approved:
                records.remove(record.role, record.number)
        for record in request.records:
            records.put(replace(record, stage=b""))
        rotation = replace(records.rotation(), phase=Phase.PINNING, is_forced=request.force)
        records.put_rotation(replace(rotation, pins=_pins(tables)))
        context.effects.append(AccessChanged())
        return Done()

    return perform


@operation(ForceReplacement)
def force_replacement(tables: Tables, request: ForceReplacement, payload: Buffer) -> Perform:
    """Apply ``ForceReplacement``."""
    check_replaceable(tables)
    rotation = tables.key_records.rotation()

    def perform(context: Context) -> Message:
        if rotation.phase is not Phase.STEADY:
            tables.key_records.put_rotation(replace(rotation, is_forced=True))
        return Done()

    return perform


@operation(AdvanceReplacement)
def advance_replacement(tables: Tables, request: AdvanceReplacement, payload: Buffer) -> Perform:
    """Apply ``AdvanceReplacement``."""
    check_replaceable(tables)
    rotation = tables.key_records.rotation()
    if rotation.phase is Phase.STEADY or rotation.phase != request.completed:
        raise TideError(Code.INVALID, f"the replacement is not in phase {request.completed}")

    def perform(context: Context) -> Message:
        if rotation.phase is Phase.PINNING:
            successions = (
                *rotation.successions,
                Succession(request.certificate, request.signature),
            )
            after = replace(
                rotation,
                phase=Phase.TRUSTING,
                next_key=request.key,
                successions=successions[-SUCCESSIONS_MAX:],
                exposed_to=(),
            )
        elif rotation.phase is Phase.TRUSTING:
            after = replace(rotation, phase=Phase.REISSUING)
        else:
            tables.accesses.put_authority(rotation.successions[-1].certificate, rotation.next_key)
            after = Rotation(
                generation=rotation.generation + 1,
                successions=rotation.successions,
                exposed_to=rotation.exposed_to,
            )
            context.effects.append(AccessChanged())
        tables.key_records.put_rotation(after)
        return Done()

    return perform


def check_replaceable(tables: Tables) -> None:
    """Raise TideError if the cluster has no authority, or cannot record keys yet."""
    if tables.totals.version < AUTHORITY_REPLACEMENT:
        raise TideError(
            Code.NOT_SUPPORTED,
            "replacing the authority needs release 0.3 on all metaservers: upgrade them first",
        )
    check_secured(tables)


def _check_record(record: KeyRecord) -> None:
    is_named = record.role in ROLES and 0 <= record.number <= NUMBER_MAX
    if not is_named or len(record.key) != KEY_ID_BYTES or len(record.stage) > KEY_ID_BYTES:
        raise TideError(Code.INVALID, "that is not the key id of an identity")


def _pins(tables: Tables) -> tuple[bytes, ...]:
    return tuple(record.key for record in tables.key_records.of(METASERVER, CHUNKSERVER))
