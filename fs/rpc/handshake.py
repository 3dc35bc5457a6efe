"""The handshake: pure functions that decide whether two processes are compatible.

The connecting side sends ``Hello``; the other side answers with ``Welcome`` or ``Refusal``. Each
refusal states the cause and the remedy. Only processes of one protocol version work together.
"""

import re
from reprlib import Repr
from typing import NamedTuple

from ..errors import Code, ErrorData, TideError
from ..limits import CREDITS_PER_CONNECTION
from ..messages.hello import ANY_CLUSTER, CLIENT, METASERVER, ROLES, Hello, Welcome
from ..releases import THIS_RELEASE, release_of

PROTOCOL_VERSION = 5
"""A release raises it if any message changes, including those of a takeover. A successor still
reads the messages of earlier versions (`client/mount/takeover/channel.py`)."""

MOUNT = "mount"
COMMAND = "command"
"""The names of two clients that talk to each other."""
_SERVER = "server"

_UNSTATED_RELEASES = {1: "0.3 or older", 2: "0.4 or 0.5", 3: "0.6", 4: "0.7"}
"""The releases that state only their protocol version, by that version."""
_UNSTATED_REFUSAL = re.compile(r"the \w+ speaks protocol versions .*, this \w+ \d to ([1-4]);")
_STRICT_REFUSAL = "Hello: Expected `array` of at most length 5"
"""How these releases refuse this one. The second is of protocol version 1, whose messages could
not gain fields."""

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
            version_min=PROTOCOL_VERSION,
            version_max=PROTOCOL_VERSION,
            cluster=self.cluster,
            role=self.role,
            server=self.server,
            release=THIS_RELEASE,
        )


class Side(NamedTuple):
    """One of two processes, as a refusal describes it. ``kind`` is a role, MOUNT or COMMAND.
    ``version`` is its protocol version, and ``stated`` its release; 0 and empty if unknown."""

    kind: str
    version: int = PROTOCOL_VERSION
    stated: str = THIS_RELEASE

    @property
    def release(self) -> str:
        if release := release_of(self.stated):
            return release
        if self.version > PROTOCOL_VERSION:
            return f"unknown (protocol version {self.version})"
        return _UNSTATED_RELEASES.get(self.version, "0.7 or older")


def check_versions(other: Side, this: Side) -> None:
    """Raise WRONG_PROTOCOL unless two processes have the same protocol version."""
    if other.version != this.version:
        raise _mismatch(other, this)


def _mismatch(other: Side, this: Side) -> TideError:
    """Either side may show the text, so it calls neither "this". The remedy follows the last
    semicolon."""
    older, newer = sorted((other, this), key=lambda side: side.version)
    can_be_taken_over = older.version > max(_UNSTATED_RELEASES)
    install = f"install release {newer.release}"
    if older.kind == COMMAND:
        remedy = f"use the command of release {newer.release}"
    elif older.kind not in (CLIENT, MOUNT):
        remedy = (
            f"{install} on all machines, {'' if can_be_taken_over else 'unmount, '}stop all servers"
            " (`tidefs down`), copy their directories to allow a rollback, and start them again"
            " (`tidefs up`)"
        )
    elif can_be_taken_over:
        remedy = f"{install} on the {older.kind}'s machine, and run `tidefs mount --takeover`"
    else:
        remedy = f"{install} on the {older.kind}'s machine, unmount, and mount again"
    article = "another" if older.kind == newer.kind else "the"
    return TideError(
        Code.WRONG_PROTOCOL,
        f"the {newer.kind} runs release {newer.release}, {article} {older.kind} release"
        f" {older.release}; {remedy}",
    )


def _kinds(connecting: str, accepting: str) -> tuple[str, str]:
    """The only client that accepts connections is a mount."""
    if accepting == CLIENT:
        return COMMAND, MOUNT
    return connecting if connecting in ROLES else CLIENT, accepting


def welcome(identity: Identity, hello: Hello) -> Welcome:
    """Return the answer to ``hello``, or raise TideError to refuse it."""
    connecting, accepting = _kinds(hello.role, identity.role)
    check_versions(Side(connecting, hello.version_max, hello.release), Side(accepting))
    if hello.role not in ROLES:
        raise TideError(
            Code.WRONG_ROLE, f"{shown(hello.role)} is not a role (there are {', '.join(ROLES)})"
        )
    _check_cluster(hello.cluster, hello.role, identity.cluster, f"this {identity.role}")
    return Welcome(
        version=PROTOCOL_VERSION,
        cluster=identity.cluster,
        role=identity.role,
        server=identity.server,
        credits=identity.credits,
    )


def check_welcome(hello: Hello, answer: Welcome, role: str | None) -> None:
    """Check that the expected server answered; with ``role`` None any role is accepted."""
    if role is not None and answer.role != role:
        raise TideError(
            Code.WRONG_ROLE,
            f"expected a {role}, but a {answer.role} answered",
            data=ErrorData(is_other_server=role == METASERVER),
        )
    connecting, accepting = _kinds(hello.role, answer.role if answer.role in ROLES else _SERVER)
    check_versions(Side(accepting, answer.version, ""), Side(connecting))
    if answer.credits < 1:
        raise TideError(Code.MALFORMED, f"the {answer.role} gives no credits")
    _check_cluster(answer.cluster, answer.role, hello.cluster, f"this {hello.role}")


def explained(refusal: TideError, hello: Hello, role: str | None) -> TideError:
    """The refusal of ``hello`` by a process of this ``role``, with both releases and the remedy
    even if that process is too old to name them."""
    if found := _UNSTATED_REFUSAL.match(refusal.detail):
        version = int(found[1])
    elif refusal.detail.startswith(_STRICT_REFUSAL):
        version = 1
    else:
        return refusal
    connecting, accepting = _kinds(hello.role, role or _SERVER)
    return _mismatch(Side(accepting, version, ""), Side(connecting))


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
