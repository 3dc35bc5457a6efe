"""Reads the health checks of a metaserver, and waits until one fires or clears."""

from tidefs.fs.messages import meta
from tidefs.tests.metaserver.live import eventually


async def alerts(client):
    """The severity of each check that fires."""
    return {one.name: one.severity for one in (await client.call(meta.GetStatus())).alerts}


async def fires(client, name):
    async def is_there():
        return name in await alerts(client)

    await eventually(is_there)
    return next(one for one in (await client.call(meta.GetStatus())).alerts if one.name == name)


async def says(client, name, text):
    async def is_said():
        found = (await client.call(meta.GetStatus())).alerts
        return any(one.name == name and text in one.sentence() for one in found)

    await eventually(is_said)


async def clears(client, name):
    async def is_gone():
        return name not in await alerts(client)

    await eventually(is_gone)
