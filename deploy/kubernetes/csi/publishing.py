"""Mounts and unmounts volumes. Each mount has its own client process, which outlives the driver."""

import errno
import logging
import os
import shutil
import stat
import subprocess
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from grpc import StatusCode

from ....client.fuse.attach import detach
from ....client.fuse.mountinfo import Mount, locations, mount_at
from ....client.mount import status_file
from ....client.mount.caches import sources_in, survey
from ....client.mount.unmount import unmount
from ....client.options import parse_options
from ....client.wholefile.cache_dir import unregister
from ....fs import local_paths
from ....fs.errors import Code, TideError
from ....fs.limits import DISK_CACHE_BYTES
from ....fs.process.log_rotation import PREVIOUS_SUFFIX
from ...admin.mounts.client import connection_of
from ...admin.offline.connection_format import describe_backlog
from ...local_cluster.processes import command_line, wait_for_end
from .catalog import Catalog
from .errors import CallError, invalid, of_exit_code
from .targets import Probes, Targets, locked, options_of

log = logging.getLogger(__name__)

POLL_MS = 1_000


class Publication(NamedTuple):
    """A requested mount. ``is_exclusive``: the machine may have no other mount of the volume."""

    volume: str
    point: str
    options: list[str]
    is_exclusive: bool


class Publisher:
    """The changes that the driver makes to the mounts of this machine."""

    def __init__(
        self, source: str, catalog: Catalog, targets: Targets, probes: Probes, disk_cache: list[str]
    ) -> None:
        """``disk_cache``: see ``DriverSettings.disk_cache_options``."""
        self._disk_cache = disk_cache
        self.targets = targets
        self._source = source
        self._catalog = catalog
        self._probes = probes

    def publish(self, wanted: Publication) -> None:
        """Mount a volume, unless it is mounted. A dead mount is replaced."""
        point = wanted.point
        with locked(point) as lock:
            mount = mount_at(point)
            if mount is not None and not (mount.is_tidefs and self._probes.is_dead(mount)):
                self._check_compatible(wanted, mount)
                return
            # The name is valid if the volume exists, and so cannot contain another option.
            volume = self._catalog.ready(wanted.volume).name
            if wanted.is_exclusive:
                self._check_unused(wanted)
            cache = self.targets.cache_directory(point)
            words = [f"volume={volume}", f"cache_dir={cache}", *self._disk_cache, *wanted.options]
            if not status_file.fits(words):
                raise invalid(f"the mount options exceed {status_file.OPTIONS_MAX_BYTES} bytes")
            is_created = mount is None and _make_directory(point)
            try:
                self._run_mount([point, *(f"-o{word}" for word in words)], lock)
            except CallError:
                if is_created:
                    with suppress(OSError):
                        os.rmdir(point)
                raise

    def take_over(self, point: str, lock: int) -> None:
        """Replace the client of a mount by a new process. The caller holds the ``lock``."""
        self._run_mount(["--takeover", point], lock)

    def _check_compatible(self, wanted: Publication, mount: Mount) -> None:
        options = options_of(mount)
        if options is None or not self.targets.mount_of(wanted.volume, mount.point):
            raise CallError(
                StatusCode.ALREADY_EXISTS, f"something else is mounted on {mount.point}"
            )
        requested = options._replace(
            volume="", cache_directory=None, disk_cache="", disk_cache_bytes=DISK_CACHE_BYTES
        )
        if requested != parse_options(wanted.options):
            raise CallError(
                StatusCode.ALREADY_EXISTS,
                f"the volume is published on {mount.point} with other mount options, or another"
                " value of readonly",
            )

    def _check_unused(self, wanted: Publication) -> None:
        for mount, options in self.targets.mounts().items():
            if options.volume == wanted.volume and mount.point != wanted.point:
                raise CallError(
                    StatusCode.FAILED_PRECONDITION,
                    f"the access mode allows one mount, and the volume has one on {mount.point}",
                )

    def _run_mount(self, arguments: list[str], lock: int) -> None:
        """Run ``tidefs mount``, which starts the client in the background."""
        done = subprocess.run(
            command_line("mount", self._source, *arguments),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.PIPE,
            errors="replace",
            pass_fds=[lock],
            start_new_session=True,
            check=False,
        )
        if done.returncode:
            reason = done.stderr.strip().rpartition("\n")[2].removeprefix("tidefs: ")
            raise of_exit_code(done.returncode, reason or f"tidefs mount: exit {done.returncode}")
        if done.stderr:
            log.warning("tidefs mount: %s", done.stderr.strip())

    def unpublish(self, volume: str, point: str, report: Callable[[str], None]) -> None:
        """Unmount a volume once the servers have its writes, and remove the empty mount point.

        The cluster is not asked, so the mount of a removed volume can be unpublished.
        """
        with locked(point):
            cache = self.targets.cache_directory(point)
            is_clean = True
            while (mount := mount_at(point)) is not None:
                if self.targets.mount_of(volume, point) is None:
                    raise CallError(
                        StatusCode.FAILED_PRECONDITION,
                        f"the mount on {point} is not the volume {volume!r}, and stays mounted",
                    )
                if (options := options_of(mount)) and options.cache_directory:
                    cache = Path(options.cache_directory)
                is_clean &= self._unmount(mount, report)
            has_ended = _wait_for_client(point, report)
            if has_ended and _remove_cache(cache) and is_clean:
                log_name = status_file.log_name(point)
                for name in log_name, log_name + PREVIOUS_SUFFIX:
                    (status_file.runtime_directory() / name).unlink(True)
            _remove_directory(point)

    def _unmount(self, mount: Mount, report: Callable[[str], None]) -> bool:
        """Unmount, and return whether the client was alive."""
        point = mount.point
        if self._probes.is_dead(mount):
            log.warning(
                "the client of %s had ended: writes that were not synced may be lost", point
            )
            status_file.remove_orphans(Path(point), ())
            detach(point, lazy=True)
            return False
        connection = connection_of(mount)
        if connection is not None and connection.changes:
            # No later mount would send these changes, because each pod has a new mount point.
            raise CallError(
                StatusCode.UNAVAILABLE,
                f"{describe_backlog(connection)}; unmounting waits for the servers",
            )
        try:
            unmount(point, report=report)
        except TideError as error:
            if error.code is Code.DEVICE_ERROR and mount_at(point) != mount:
                raise CallError(StatusCode.DATA_LOSS, error.detail) from None
            raise
        return True


def _wait_for_client(point: str, report: Callable[[str], None]) -> bool:
    """Wait for the client of an unmounted volume, which may be writing if the driver was killed
    during the unmount. Returns False if the client continues to serve a bind mount."""
    for device, status in status_file.statuses_for(point).items():
        while status_file.began(status.pid) == status.began:
            if others := locations(device):
                log.warning("%s is still mounted on %s", point, ", ".join(map(str, others)))
                return False
            report("the client is sending its last writes")
            wait_for_end([status.pid], POLL_MS)
    return True


def _make_directory(point: str) -> bool:
    """Create a mount point, and return whether it was missing."""
    try:
        os.mkdir(point, 0o750)
    except FileExistsError:
        if not stat.S_ISDIR(os.lstat(point).st_mode):
            raise invalid(f"target_path {point} exists and is not a directory") from None
        return False
    except OSError as error:
        raise invalid(f"target_path {point} cannot be created: {error.strerror}") from None
    return True


def _remove_directory(point: str) -> None:
    """Remove a mount point, but nothing in it."""
    try:
        os.rmdir(point)
    except OSError as error:
        if error.errno in (errno.ENOTEMPTY, errno.ENOTDIR):
            log.warning("%s is not an empty directory, and is not removed", point)
        elif error.errno not in (errno.ENOENT, errno.ENAMETOOLONG):
            raise


def _remove_cache(directory: Path) -> bool:
    """Remove the file caches of a mount, unless they hold work that the servers lack."""
    needed = [cache for cache in survey(sources_in(directory)) if cache.has_work]
    for cache in needed:
        log.warning("%s", "; ".join(cache.notices))
    if not needed and local_paths.exists(directory):
        shutil.rmtree(directory)
        unregister(str(directory))
    return not needed
