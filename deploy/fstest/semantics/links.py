"""Disconnects and reconnects a mount, with the requests of ``tidefs disconnect`` and ``tidefs
reconnect``."""

from pathlib import Path

from ....client.coda.disconnected.connectivity import Order
from ....fs.messages.mount import OrderConnection
from ...admin.mounts.client import MountClient, with_mount
from ...admin.offline.reintegration import send_all
from ...console import count
from ...exits import Exit, Failure


class Link:
    """The link of the mount on ``point`` to its servers. Failure if a request fails."""

    def __init__(self, point: Path) -> None:
        self._point = str(point)

    def cut(self, *, weak: bool) -> None:
        """Take the mount offline, or make it weakly connected."""
        order = Order.WEAK if weak else Order.DISCONNECT
        with_mount(self._point, lambda mount: mount.call(OrderConnection(order.value)))

    def join(self) -> None:
        """Reconnect the mount, and wait until its offline log is empty."""

        async def reconnect(mount: MountClient) -> int:
            await mount.call(OrderConnection(Order.NONE.value))
            return (await send_all(mount, lambda text: None)).refused

        if refused := with_mount(self._point, reconnect):
            raise Failure(
                Exit.PARTIAL,
                f"the servers refused {count(refused, 'offline change')} of a test: check the free"
                " space with `tidefs status`, and the quotas",
            )
