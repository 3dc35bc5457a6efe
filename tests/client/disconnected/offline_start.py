"""Starts a mount that cannot reach its servers."""

from tidefs.client.coda.disconnected.connectivity import Order


async def start_alone(laptop):
    """Start the mount offline."""
    await laptop.start()
    laptop.servers.connectivity.order = Order.DISCONNECT
    laptop.servers.connection.decide()
