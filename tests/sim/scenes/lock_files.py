"""The ways to take a lock by creating the name LOCK."""

from tidefs.fs.attributes import Kind
from tidefs.fs.messages.meta import RenameFlags

JOBS = (b"jobs",)
LOCK = (*JOBS, b"lock")


async def create(user, path):
    await (await user.create(path, 0o644)).close()


TAKING = {
    "mkdir": lambda user, own: user.mkdir(LOCK, 0o755),
    "O_EXCL": lambda user, own: create(user, LOCK),
    "symlink": lambda user, own: user.symlink(LOCK, b"owner"),
    "mknod": lambda user, own: user.mknod(LOCK, Kind.FIFO, 0o644),
    "link": lambda user, own: user.link(own, LOCK),
    "RENAME_NOREPLACE": lambda user, own: user.rename(own, LOCK, RenameFlags.NOREPLACE),
}
