"""The steps of the leader. Each is atomic, and harmless if the next leader repeats it."""

from dataclasses import dataclass

from ...fs.messages.locations import ServerAddress
from ..state.tables.goal import Goal


@dataclass(frozen=True)
class Regroup:
    """Change the Raft configuration. A member that is not listed is removed."""

    voters: list[int]
    learners: list[int]
    places: list[ServerAddress]


@dataclass(frozen=True)
class RecordGoal:
    """Record progress, or delete what is done."""

    goal: Goal


@dataclass(frozen=True)
class RaiseReplicas:
    """Raise the replica count of the cluster."""

    replicas: int


@dataclass(frozen=True)
class BeginDrain:
    """Move all replicas off chunkservers."""

    servers: list[int]


@dataclass(frozen=True)
class DismissServers:
    """Tell servers to exit. They have neither a vote nor a replica."""

    servers: list[int]


@dataclass(frozen=True)
class ForgetStorage:
    """Remove chunkservers that are down. This fails if they have the last replica of a chunk."""

    servers: list[int]


@dataclass(frozen=True)
class RevokeMachine:
    """Remove the access with this number."""

    access: int


@dataclass(frozen=True)
class RenewAuthority:
    """Begin to replace the certificate authority."""


@dataclass(frozen=True)
class AwaitSpare:
    """A retiring voter has no successor."""


@dataclass(frozen=True)
class AwaitDrain:
    """Chunkservers still have replicas."""

    servers: list[int]


@dataclass(frozen=True)
class AwaitAuthority:
    """The certificate authority is being replaced."""


@dataclass(frozen=True)
class AwaitMembers:
    """These members are down or behind, and the requested change of the voters needs them."""

    servers: list[int]


Action = (
    Regroup
    | RecordGoal
    | RaiseReplicas
    | BeginDrain
    | DismissServers
    | ForgetStorage
    | RevokeMachine
    | RenewAuthority
)
Waiting = AwaitSpare | AwaitDrain | AwaitAuthority | AwaitMembers
