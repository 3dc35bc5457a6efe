"""Parts of a driver without a device, for tests that call handlers directly."""

from tidefs.client.fuse.dispatch import Dispatcher
from tidefs.client.fuse.notifications import KernelNotifier
from tidefs.client.fuse.served_mode import ServedMode
from tidefs.client.servers.counters import Counters


def idle_dispatcher():
    return Dispatcher(None, Counters(), lambda buffer: None)


def idle_mode(vfs, caches=None, **options):
    dispatcher = idle_dispatcher()
    return ServedMode(vfs, caches or KernelNotifier(-1, dispatcher), dispatcher, **options)
