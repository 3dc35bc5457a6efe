"""A mount learns the cluster version."""

import pytest
import trio
from tidefs.fs.limits import SESSION_KEEPALIVE_MS
from tidefs.metaserver.replication.peers import transport
from tidefs.metaserver.state.versions import NEWEST
from tidefs.tests.sim.harness.stage import play
from tidefs.tests.sim.scenes.polling import until


@pytest.mark.parametrize("resumes", [False, True])
def test_a_session_follows_the_cluster_version(monkeypatch, resumes):
    async def scene(stage):
        async def raised_to(version):
            monkeypatch.setattr(transport, "NEWEST", version)
            drivers = stage.cluster.watch.drivers.values()
            await until(lambda: any(one.state.totals.version == version for one in drivers))

        await raised_to(NEWEST - 1)
        user = await stage.mount("c0", "uncached")
        await user.mkdir((b"before",), 0o755)
        meta = user.vfs.core.meta
        session = meta.session
        assert meta.cluster_version == NEWEST - 1
        await raised_to(NEWEST)
        if resumes:
            stage.break_connections("c0", stage.leader().host)
            await user.mkdir((b"after",), 0o755)
        else:
            await trio.sleep(SESSION_KEEPALIVE_MS / 1000 + 1)
        assert (meta.session, meta.cluster_version) == (session, NEWEST)

    play(scene, members=3)
