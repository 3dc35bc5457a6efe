"""Crashes and restarts a metaserver, so that a new leader inherits its sessions."""


async def restart(server):
    await server.stop(crash=True)
    await server.start()
