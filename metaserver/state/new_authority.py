"""The certificate authority and the recorded keys in the first state of a new group. Pure."""

from collections.abc import Sequence
from typing import NamedTuple

from ...fs.messages.authority import Succession
from ...fs.messages.hello import CLIENT
from .operations.authority import SUCCESSIONS_MAX
from .tables.catalog import Tables
from .tables.key_records import ROLES, Rotation


class AuthorityChoice(NamedTuple):
    """The authority of the new group.

    ``successions``: the successions that lead to it, beyond those in the state. ``revokes``: the
    state may admit machines that were retired later, so its keys and tokens are void. ``reissued``:
    role and id of the servers that get their certificates directly from this authority.
    """

    certificate: bytes
    key: bytes
    successions: Sequence[Succession] = ()
    revokes: bool = False
    reissued: Sequence[tuple[str, int]] = ()


def adopt_authority(tables: Tables, choice: AuthorityChoice) -> None:
    """Install the chosen authority in the state. Afterwards no replacement is in progress."""
    records, rotation = tables.key_records, tables.key_records.rotation()
    if tables.accesses.authority() != (choice.certificate, choice.key):
        tables.accesses.put_authority(choice.certificate, choice.key)
        records.put_rotation(
            Rotation(
                generation=rotation.generation + 1,
                successions=(*rotation.successions, *choice.successions)[-SUCCESSIONS_MAX:],
                exposed_to=rotation.exposed_to if rotation.next_key == choice.key else (),
            )
        )
    void = list(choice.reissued)
    if choice.revokes:
        void += [(record.role, record.number) for record in records.of(*ROLES)]
    for access in list(tables.accesses.all()):
        # A machine that has the authority's key is an owner, which has no access record.
        is_own = any(server in choice.reissued for server in access.servers)
        if is_own or (choice.revokes and access.token):
            tables.accesses.remove(access)
            void += [(CLIENT, access.number), *access.servers]
    for role, number in void:
        records.remove(role, number)
