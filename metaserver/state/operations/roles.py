"""Operations on the roles of volumes: SetRole and NoteCopies."""

from msgspec.structs import replace

from ....fs.codec import Buffer
from ....fs.errors import Code, TideError
from ....fs.ids import NO_SESSION
from ....fs.messages.base import Done, Message
from ....fs.messages.roles import NoteCopies, SetRole
from ....fs.messages.volumes import Role, VolumeState
from ....fs.replicated_limits import CLUSTER_NAME_MAX
from ..effects import Context
from ..tables.catalog import Tables
from .registry import Perform, operation


@operation(SetRole)
def set_role(tables: Tables, request: SetRole, payload: Buffer) -> Perform:
    """Apply ``SetRole``."""
    name = tables.volumes.require(request.root).name
    is_moving = any(move.root == request.root for move in tables.moves.open())
    if is_moving or tables.volume_states.of(request.root) is not VolumeState.ACTIVE:
        raise TideError(Code.IN_USE, f"volume {name} is moving, has moved, or is a referral")

    def perform(context: Context) -> Message:
        record = tables.volume_roles.get(request.root)
        keeper = context.session if request.role is Role.STANDBY else NO_SESSION
        rival = record.rival if request.role is Role.ACTIVE else None
        tables.volume_roles.put(replace(record, role=request.role, keeper=keeper, rival=rival))
        return Done()

    return perform


@operation(NoteCopies)
def note_copies(tables: Tables, request: NoteCopies, payload: Buffer) -> Perform:
    """Apply ``NoteCopies``."""
    tables.volumes.require(request.root)
    for other in filter(None, (request.partner, request.rival)):
        if not all(0 < len(text) <= CLUSTER_NAME_MAX for text in (other.cluster, other.name)):
            detail = f"the id and the name of a cluster have 1 to {CLUSTER_NAME_MAX} characters"
            raise TideError(Code.INVALID, detail)

    def perform(context: Context) -> Message:
        record = tables.volume_roles.get(request.root)
        tables.volume_roles.put(replace(record, partner=request.partner, rival=request.rival))
        return Done()

    return perform
