"""The choice of the metaserver at which an identity is renewed."""

from unittest.mock import AsyncMock, Mock

import trio
from tidefs.fs.access import renewer
from tidefs.fs.errors import Code, TideError


async def test_another_member_is_tried_when_renewing_a_command_identity_fails(
    monkeypatch, autojump_clock
):
    command = Mock(**{"read.side_effect": TideError(Code.BAD_CONFIG, "an older authority")})
    network = Mock(apply=AsyncMock(), metaservers={})
    network.files.command_identities.return_value = [command]
    member = Mock(**{"configuration.places": [Mock(addresses=[])]})
    asked = set()

    async def with_peer(ports, identity, address, work):
        asked.add(address)
        await work(Mock(call=AsyncMock(return_value=member)))

    monkeypatch.setattr(renewer, "with_peer", with_peer)
    with trio.move_on_after(60):
        renewing = renewer.Renewer(network, Mock(below=lambda limit: 0))
        await renewing.run(Mock(), ["tcp:outdated:1", "tcp:current:1"])
    assert asked == {"tcp:outdated:1", "tcp:current:1"}
