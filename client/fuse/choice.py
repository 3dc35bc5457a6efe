"""Opens the driver of a mount: the built-in one, or pyfuse3 with ``-o driver=pyfuse3``.

The kernel driver needs only /dev/fuse. pyfuse3 is an optional dependency that needs libfuse, and is
imported only when it is requested.
"""

import contextlib
import importlib
import os
import tempfile
from collections.abc import Callable, Iterator
from typing import NamedTuple, Protocol

from ...fs.errors import Code, TideError
from ...fs.ids import ROOT
from ..options import DriverName, MountOptions
from ..vfs.interface import FileSystem, KernelCaches
from .attach import attach, check_rights, fuse_options, refusal
from .callers import can_inspect_all
from .kernel_driver import KernelDriver, MountTarget
from .notifications import KernelNotifier


class MountedDriver(Protocol):
    """A driver of a mount point that can be stopped."""

    async def serve_forever(self) -> None:
        """Answer the kernel's requests until the file system is unmounted."""
        ...

    async def write_back_pages(self, *, is_attached: bool) -> None:
        """Return when the file system has all stores to shared mappings so far.

        ``is_attached``: the mount point still leads to this mount.
        """
        ...

    def unmount(self, *, detached: bool = False) -> None:
        """Stop serving: processes that still use the mount get ENOTCONN.

        ``detached``: the mount point is already unmounted, and may have another mount on it.
        """
        ...


class IdleDriver(NamedTuple):
    """A mounted driver that does not serve yet, and the kernel's caches for the vfs."""

    driver: MountedDriver
    caches: KernelCaches


def lost_guarantees(driver: MountedDriver, options: MountOptions) -> str:
    """The guarantees that the driver or the kernel prevents, in one line; empty if none."""
    if options.snapshot:  # it never changes
        return ""
    lost = []
    if not isinstance(driver, KernelDriver):
        lost.append(
            "with the pyfuse3 driver, flock and fcntl locks are local to this mount, so a database"
            " that other mounts use can be corrupted (docs/spec/posix.md)"
        )
    elif driver.limits and not options.read_only:
        lost.append(driver.limits)
    if not KernelNotifier.has_single_pages:
        # A store dirties all of its folio (fs/iomap/buffered-io.c, ``iomap_dirty_folio``).
        stores = "two mounts that store to one mapped file without a lock can undo each other's"
        stores = "" if options.read_only else f"{stores} stores up to 1 MiB apart, and "
        lost.append(
            f"after Linux 7.3, {stores}a read during another mount's truncation can return zeros"
            " (docs/spec/kernels.md)"
        )
    return "; ".join(lost)


def check_pyfuse3() -> None:
    """Raise NOT_SUPPORTED, with the remedy, if pyfuse3 cannot be imported."""
    try:
        importlib.import_module("pyfuse3")
    except ImportError as error:
        raise TideError(
            Code.NOT_SUPPORTED,
            f"pyfuse3 cannot be imported ({error}): omit driver=pyfuse3, or install gcc,"
            " pkg-config, python3-dev and libfuse3-dev, then `pip install pyfuse3`",
        ) from None


def open_driver(name: DriverName, file_system: FileSystem, target: MountTarget) -> IdleDriver:
    """Mount with the named driver. Raises TideError with cause and remedy."""
    if name is DriverName.PYFUSE3:
        return _open_pyfuse3(file_system, target)
    device = attach(target.point, target.name, target.options)
    mode = target.options.mode
    is_snapshot = bool(target.options.snapshot)
    # Without OPENDIR, each reader of a directory requests the attributes while it holds the
    # directory, and must be recognised at a barrier (`barriers.py`). Snapshots have none.
    skips_opens = target.may_skip_opens and mode.leases and (is_snapshot or can_inspect_all())
    driver = KernelDriver(device, file_system, target, skips_opens=skips_opens)
    return IdleDriver(driver, driver.caches)


def _open_pyfuse3(file_system: FileSystem, target: MountTarget) -> IdleDriver:
    if target.root != ROOT:
        raise TideError(
            Code.NOT_SUPPORTED,
            "pyfuse3 cannot mount a single volume or snapshot: omit driver=pyfuse3",
        )
    if target.access_log is not None:
        raise TideError(Code.NOT_SUPPORTED, "pyfuse3 cannot write an access log")
    check_pyfuse3()
    from .pyfuse3_driver import Invalidation, Pyfuse3Driver  # noqa: PLC0415 - optional dependency

    check_rights(target.options)
    invalidation = Invalidation()
    name = target.name if target.name.isascii() else str(target.name)  # no longer verbatim
    options = set(fuse_options(name, target.options))
    with _capture_stderr() as captured:
        try:
            driver = Pyfuse3Driver(
                file_system,
                target.point,
                options,
                invalidation,
                session_semantics=target.options.mode.session_semantics,
            )
            return IdleDriver(driver, invalidation)
        except (RuntimeError, OSError) as error:
            raise refusal(target.point, captured() or str(error)) from None


@contextlib.contextmanager
def _capture_stderr() -> Iterator[Callable[[], str]]:
    """Capture standard error, the only place where libfuse gives its reasons."""
    with tempfile.TemporaryFile() as captured:
        saved = os.dup(2)
        os.dup2(captured.fileno(), 2)
        try:

            def text() -> str:
                captured.seek(0)
                return " | ".join(captured.read().decode(errors="replace").split("\n")).strip(" |")

            yield text
        finally:
            os.dup2(saved, 2)
            os.close(saved)
