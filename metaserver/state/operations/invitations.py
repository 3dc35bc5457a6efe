"""Redeems tokens. A token admits one machine; an invitation admits any number, with servers."""

import re
from itertools import count

from msgspec.structs import replace

from ....fs.codec import Buffer
from ....fs.errors import Code, TideError
from ....fs.messages.access import Access
from ....fs.messages.base import Message
from ....fs.messages.hello import CHUNKSERVER, METASERVER
from ....fs.replicated_limits import ACCESS_NAME_MAX, METASERVER_MACHINES_SPARE
from ..effects import AccessChanged, Context
from ..entries import Joiner, UseToken
from ..tables.catalog import Tables
from .access import check_new_access, check_secured, decide_access
from .registry import Perform, operation

_GROUP_DEFAULT = 3
_SUFFIX_MAX = 8


@operation(UseToken)
def use_token(tables: Tables, request: UseToken, payload: Buffer) -> Perform:
    """Apply ``UseToken``."""
    check_secured(tables)
    joiner = request.joiner
    receipt = b"" if joiner is None else joiner.key + request.token
    accesses = list(tables.accesses.all())
    for access in accesses:
        if receipt and access.receipt == receipt:
            return _reply(access)
    found = next((one for one in accesses if one.token and one.token == request.token), None)
    if found is None:
        raise TideError(Code.ACCESS_DENIED, _UNKNOWN if joiner is None else _UNKNOWN_TO_JOINER)
    if joiner is None and found.is_invitation:
        raise TideError(
            Code.INVALID,
            "this token is for `tidefs join`; `tidefs access add` gives one for mounts",
        )
    if joiner is not None and not (found.is_invitation or found.servers):
        raise TideError(
            Code.INVALID, "this token is for `tidefs mount`; `tidefs invite` gives one for servers"
        )
    admitted = replace(found, token=b"", receipt=receipt, token_until_s=0)
    unused = [] if joiner is None else _of_failed_joins(tables, accesses, joiner)
    if joiner is not None and found.is_invitation:
        others = [access for access in accesses if access not in unused]
        admitted = replace(_invited(tables, others, joiner), receipt=receipt)
        check_new_access(tables, admitted)
        decide_access(tables, admitted)

    def perform(context: Context) -> Message | TideError:
        if any(
            0 < end_s <= context.time_ns // 10**9 for end_s in (found.until_s, found.token_until_s)
        ):
            command = "access add" if joiner is None else "invite"
            return TideError(
                Code.ACCESS_DENIED, f"this token has expired: `tidefs {command}` gives a new one"
            )
        for access in unused:
            tables.accesses.revoke(access)
        tables.accesses.put(admitted)
        if joiner is not None:
            context.effects.append(AccessChanged())
        return admitted

    return perform


_UNKNOWN = (
    "this token was used already, or revoked, or is mistyped: if this machine has used"
    " it, mount with the addresses alone. Otherwise `tidefs access add` gives a new one,"
    " or `tidefs invite` for servers"
)
_UNKNOWN_TO_JOINER = (
    "this token was used already, or withdrawn, or is mistyped: `tidefs invite`, on a machine of"
    " the cluster, gives a new one"
)


def _reply(access: Access) -> Perform:
    return lambda context: access


def _of_failed_joins(tables: Tables, accesses: list[Access], joiner: Joiner) -> list[Access]:
    """The accesses that this machine got for other tokens, and whose servers have never run."""
    known = _hosts(tables)
    return [
        access
        for access in accesses
        if access.receipt.startswith(joiner.key)
        and not any(server in known for _, server in access.servers)
    ]


def _invited(tables: Tables, accesses: list[Access], joiner: Joiner) -> Access:
    """Each spare costs the leader time, and has the authority's key. So a machine gets a metaserver
    only while the group lacks members or spares."""
    group = tables.servers.group()
    removed = [] if group is None else group.removed
    members = {} if group is None else {member.server for member in group.places}
    invited = {server for access in accesses for _, server in access.servers}
    founders = {server: host for server, host in _hosts(tables).items() if server not in invited}
    with_metaserver = len({host for server, host in founders.items() if server in members}) + sum(
        any(role == METASERVER and server not in removed for role, server in access.servers)
        for access in accesses
        if not access.token
    )
    voters = max(_GROUP_DEFAULT, 0 if group is None else len(group.voters))
    servers = [(CHUNKSERVER, joiner.chunkserver)]
    if with_metaserver < voters + METASERVER_MACHINES_SPARE:
        servers.insert(0, (METASERVER, joiner.metaserver))
    taken = {*founders.values(), *(access.name for access in accesses)}
    return Access(joiner.access, _free_name(joiner.host, taken), servers=servers)


def _hosts(tables: Tables) -> dict[int, str]:
    """The host names of all members and chunkservers, by id."""
    group = tables.servers.group()
    members = [] if group is None else group.places
    hosts = {record.server: record.host for record in tables.servers.all()}
    return hosts | {member.server: member.host for member in members}


def _free_name(host: str, taken: set[str]) -> str:
    plain = re.sub(r"[^A-Za-z0-9._-]", "-", host).lstrip("._-")[: ACCESS_NAME_MAX - _SUFFIX_MAX]
    base = plain or "machine"
    names = (f"{base}-{number}" if number > 1 else base for number in count(1))
    return next(name for name in names if name not in taken)
