"""Parts of a driver without a device, for tests that call handlers directly."""

from types import SimpleNamespace

from tidefs.client.fuse.dispatch import Dispatcher
from tidefs.client.fuse.notifications import KernelNotifier
from tidefs.client.fuse.served_mode import ServedMode
from tidefs.client.servers.counters import Counters


def idle_dispatcher():
    return Dispatcher(None, Counters(), lambda buffer: None)


def idle_mode(vfs, caches=None, **options):
    dispatcher, vfs = idle_dispatcher(), vfs or SimpleNamespace()
    if not hasattr(vfs, "cached_opens"):
        vfs.cached_opens = None
    return ServedMode(vfs, caches or KernelNotifier(-1, dispatcher), dispatcher, **options)
