"""What the workload needs from a cluster with two mounts, real or simulated."""

from typing import NamedTuple, Protocol

from tidefs.fs import acl
from tidefs.fs.acl import AclEntry, Tag

from .model import Acl, Path, Permissions, User

QUOTA_BYTES = 1 << 40


class Status(NamedTuple):
    permissions: Permissions
    inode: int
    links: int


class Process(Protocol):
    """The system calls of one user on one mount. A refusal is a PermissionError."""

    async def status(self, path: Path) -> Status | None:
        """None: the name does not exist."""

    async def list(self, path: Path) -> list[str]: ...
    async def read(self, path: Path) -> bytes: ...
    async def get_xattr(self, path: Path, name: bytes) -> bytes: ...
    async def create(self, path: Path, mode: int, data: bytes) -> None: ...
    async def write(self, path: Path, offset: int, data: bytes) -> None: ...
    async def truncate(self, path: Path, size: int) -> None: ...
    async def mkdir(self, path: Path, mode: int) -> None: ...
    async def link(self, path: Path, new_path: Path) -> None: ...
    async def rename(self, path: Path, new_path: Path) -> None: ...
    async def unlink(self, path: Path) -> None: ...
    async def rmdir(self, path: Path) -> None: ...
    async def chmod(self, path: Path, mode: int) -> None: ...
    async def chown(self, path: Path, owner: User) -> None: ...
    async def set_xattr(self, path: Path, name: bytes, value: bytes) -> None: ...


class System(Protocol):
    """A cluster with the volumes of the model."""

    is_real: bool
    """Whether a kernel refuses forbidden changes, and ``command`` works."""

    def process(self, mount: int, user: User) -> Process: ...
    async def sync(self) -> None:
        """Have both mounts send their write-back logs."""

    async def create_snapshot(self, mount: int, path: Path, name: str) -> None: ...
    async def remove_snapshot(self, mount: int, path: Path, name: str) -> None: ...
    async def command(self, mount: int, words: str, path: Path, *arguments: str) -> str:
        """The output of ``tidefs WORDS PATH ARGUMENTS``, run by root."""


def encode_acl(permissions: Permissions) -> bytes:
    mode, named = permissions.mode, permissions.acl
    return acl.encode(
        (
            AclEntry(Tag.USER_OBJ, mode >> 6 & 7),
            AclEntry(Tag.USER, named.user_bits, named.uid),
            AclEntry(Tag.GROUP_OBJ, named.group_bits),
            AclEntry(Tag.MASK, mode >> 3 & 7),
            AclEntry(Tag.OTHER, mode & 7),
        )
    )


def decode_acl(value: bytes) -> Acl:
    _, user, group, _, _ = acl.decode(value)
    return Acl(user.id, user.permissions, group.permissions)
