"""The handshake: pure functions that decide whether two processes are compatible.

The connecting side sends ``Hello``; the other side answers with ``Welcome`` or ``Refusal``. Each
refusal states the cause and the remedy.
"""

from reprlib import Repr
from typing import NamedTuple

from ..errors import Code, TideError
from ..limits import CREDITS_PER_CONNECTION, PROTOCOL_VERSION_MAX, PROTOCOL_VERSION_MIN
from ..messages.hello import ANY_CLUSTER, CLIENT, ROLES, Hello, Welcome

TOO_OLD = (
    "Release 0.5 and earlier cannot work with release 0.7 or later: upgrade through release 0.6, or"
    " stop all servers and mounts for the upgrade"
)

SHOWN_MAX = 200
_REPR = Repr()
_REPR.maxstring = _REPR.maxother = SHOWN_MAX
_REPR.maxlevel = 3


class Identity(NamedTuple):
    """The identity of a process. ``server`` is 0 for a client; ``cluster`` may be ANY_CLUSTER."""

    cluster: str
    role: str
    server: int
    credits: int = CREDITS_PER_CONNECTION

    def hello(self) -> Hello:
        """The first message of this process on a connection that it opens."""
        return Hello(
            version_min=PROTOCOL_VERSION_MIN,
            version_max=PROTOCOL_VERSION_MAX,
            cluster=self.cluster,
            role=self.role,
            server=self.server,
        )


def welcome(identity: Identity, hello: Hello) -> Welcome:
    """Return the answer to ``hello``, or raise TideError to refuse it."""
    if hello.role not in ROLES:
        raise TideError(
            Code.WRONG_ROLE, f"{shown(hello.role)} is not a role (there are {', '.join(ROLES)})"
        )
    if hello.version_max < PROTOCOL_VERSION_MIN:
        raise TideError(Code.WRONG_PROTOCOL, f"the {hello.role} is too old. {TOO_OLD}")
    version = min(hello.version_max, PROTOCOL_VERSION_MAX)
    if version < max(hello.version_min, PROTOCOL_VERSION_MIN):
        raise TideError(
            Code.WRONG_PROTOCOL,
            f"the {hello.role} speaks protocol versions {hello.version_min} to "
            f"{hello.version_max}, this {identity.role} {PROTOCOL_VERSION_MIN} to "
            f"{PROTOCOL_VERSION_MAX}; upgrade the older one",
        )
    _check_cluster(hello.cluster, hello.role, identity.cluster, f"this {identity.role}")
    return Welcome(
        version=version,
        cluster=identity.cluster,
        role=identity.role,
        server=identity.server,
        credits=identity.credits,
    )


def check_welcome(hello: Hello, answer: Welcome, role: str | None) -> None:
    """Check that the expected server answered; with ``role`` None any role is accepted."""
    if role is not None and answer.role != role:
        raise TideError(Code.WRONG_ROLE, f"expected a {role}, but a {answer.role} answered")
    if not hello.version_min <= answer.version <= hello.version_max:
        raise TideError(
            Code.WRONG_PROTOCOL,
            f"the {answer.role} wants protocol version {answer.version}, this {hello.role} "
            f"speaks {hello.version_min} to {hello.version_max}; upgrade the older one",
        )
    if answer.credits < 1:
        raise TideError(Code.MALFORMED, f"the {answer.role} gives no credits")
    _check_cluster(answer.cluster, answer.role, hello.cluster, f"this {hello.role}")


def describe(remote: Hello | Welcome, address: str) -> str:
    """The name of the other side in messages."""
    if remote.role == CLIENT:
        return f"client at {address}"
    return f"{remote.role} {remote.server:016x} at {address}"


def shown(value: object) -> str:
    """Format a value from the peer for a message: like ``repr``, but limited in length and
    depth."""
    return _REPR.repr(value)[:SHOWN_MAX]


def _check_cluster(remote: str, role: str, local: str, this: str) -> None:
    if ANY_CLUSTER not in (remote, local) and remote != local:
        raise TideError(
            Code.WRONG_CLUSTER,
            f"the {role} belongs to cluster {shown(remote)}, {this} to {local!r}; "
            f"check the address and the cluster id in the configuration",
        )
