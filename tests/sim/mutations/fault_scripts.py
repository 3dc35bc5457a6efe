"""Fixed sequences of faults, for the set-up of mutations that random faults rarely reveal. The
workloads and the checks are those of any other run."""

from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import Any

import trio
from tidefs.fs.limits import SESSION_LEASE_MS

from ..harness.cluster import Cluster, Process
from ..harness.nemesis import Nemesis
from ..harness.nemesis_base import Faults
from ..harness.network import Weather
from ..workloads.mail import Mailer
from .mutation import Patched, patching

WARM_UP_S = 1.0


def scripted(script: Callable[[Cluster], Awaitable[None]]) -> Patched:
    """Replace the random faults. A script must undo its faults even if it is cancelled."""

    async def run(nemesis: Nemesis) -> None:
        await trio.sleep(WARM_UP_S)
        await script(nemesis._cluster)

    return patching(Nemesis, "run_forever", lambda _: run)


@contextmanager
def _muted(cluster: Cluster, sender: Process, receivers: Iterable[Process]) -> Iterator[None]:
    links = [(sender.host, one.host) for one in receivers if one is not sender]
    cluster.trace.note("fault", f"mute {links}")
    for link in links:
        cluster.network.block(*link, hold=False)
    try:
        yield
    finally:
        for link in links:
            cluster.network.open(*link)


async def two_leaders_replicate_nothing(cluster: Cluster) -> None:
    """Figure 8 of the Raft paper: the first leader returns, and the second has a newer entry."""
    members, elected = cluster.metaservers, trio.Event()
    cluster.watch.on_leader = lambda _: elected.set()
    cluster.network.weather = Weather(scatter=1.0)  # each Append gets its own reply
    first = cluster.leader()
    with _muted(cluster, first, members):
        await elected.wait()
    second = cluster.leader()
    with _muted(cluster, second, members), _muted(cluster, first, [second]):
        await trio.sleep(5.0)


async def restart_after_lost_replies(cluster: Cluster) -> None:
    """The callers repeat requests that the only metaserver has applied before its restart."""
    (member,) = cluster.metaservers
    with _muted(cluster, member, cluster.callers):
        await trio.sleep(2.0)
        member.stop(machine=False)
        member.start()


async def restart_without_a_client(cluster: Cluster) -> None:
    """The last client notices nothing of the restart of the only metaserver."""
    (member,) = cluster.metaservers
    client = cluster.clients[-1]
    with _muted(cluster, member, [client]), _muted(cluster, client, [member]):
        member.stop(machine=True)
        member.start()
        await trio.sleep(4.0)


async def reset_without_a_client(cluster: Cluster) -> None:
    """The connections of the only metaserver break, and the last client reconnects late."""
    (member,) = cluster.metaservers
    client = cluster.clients[-1]
    with _muted(cluster, member, [client]), _muted(cluster, client, [member]):
        member.port.reset_all()
        await trio.sleep(4.0)


async def power_loss_soon_offline(cluster: Cluster) -> None:
    """The only client loses power during its first offline changes of files that the servers
    have."""
    (client,) = cluster.clients
    await trio.sleep(5.0)
    with _muted(cluster, client, cluster.servers()):
        servers = cluster.mounts[client.host].disconnection.servers
        while not servers.emulates:  # noqa: ASYNC110 - the mount tells nobody
            await trio.sleep(0.1)
        await trio.sleep(0.9)
        client.stop(machine=True)


async def outage_until_healed(cluster: Cluster) -> None:
    """The only client fills its cache, and then reaches no server until the faults end."""
    (client,) = cluster.clients
    await trio.sleep(15.0)
    with _muted(cluster, client, cluster.servers()):
        await trio.sleep_forever()


def expiring_before_the_sync(wait: Any) -> Any:
    """For ``Mailer._wait``: the first mount with an unsent name loses its session, and has a new
    one before the mailer continues."""

    async def wait_through_an_expiry(mailer: Mailer, most_s: float) -> None:
        cluster = mailer._cluster
        if cluster.conditions.isolations or not mailer.user.vfs.core.write_back.is_any:
            await wait(mailer, most_s)
            return
        client = cluster.clients[mailer._number]
        repaired = Faults(cluster, "")._isolating(client.host)
        with _muted(cluster, client, cluster.metaservers):
            await trio.sleep(2 * SESSION_LEASE_MS / 1000)
        repaired()
        await trio.sleep(SESSION_LEASE_MS / 1000)

    return wait_through_an_expiry
