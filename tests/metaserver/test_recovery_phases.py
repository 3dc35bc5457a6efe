"""A metaserver logs how long each phase of its recovery takes."""

import logging
import re

from .live import Metaserver


async def test_each_phase_after_a_power_loss_is_timed(tmp_path, nursery, caplog):
    server = Metaserver(tmp_path, nursery)
    await server.start()
    await server.client()
    await server.stop(crash=True)
    caplog.set_level(logging.INFO)
    caplog.clear()
    await server.start()
    await server.client()
    await server.stop()
    timed = (re.match(r"(.*) took \d+\.\d{3} s", message) for message in caplog.messages)
    assert {re.sub(r"\d+", "N", match[1]) for match in timed if match} == {
        "recovery: opening the data directory",
        "recovery: opening the working copy",
        "recovery: reading the log",
        "recovery: restoring the state",
        "recovery: starting the services",
        "recovery: waiting for a leader",
        "recovery: applying the log from N to N",
        "preparing the tables of term N",
    }
