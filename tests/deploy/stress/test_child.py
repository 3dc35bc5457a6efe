"""What the command learns from a workload's process."""

import trio
from tidefs.deploy.fstest.stress.channel import WORK
from tidefs.deploy.fstest.stress.child import started
from tidefs.deploy.fstest.stress.fault_log import FaultLog
from tidefs.deploy.fstest.stress.model import Fault, Setting, StressMount, StressPlan
from tidefs.deploy.fstest.testbed.time_source import now_s


async def until(condition):
    with trio.fail_after(120):
        while not condition():  # noqa: ASYNC110
            await trio.sleep(0.05)


async def test_excuses_arrive_before_the_workload_ends(tmp_path):
    """A violation of another workload can end the round at any time."""
    point, faults = tmp_path / "mount", str(tmp_path / "faults")
    plan = StressPlan("", [str(point)], "", "strict", 1, ["run"], [], ["false"], 60, 1)
    setting = Setting(
        plan, 1, [StressMount("m", str(point), "")], None, "d", "", str(tmp_path), faults
    )
    async with started("run", "workload_process", setting) as child:
        await until(lambda: child.is_done)
        log = FaultLog(faults)
        log.begin(Fault("disk-full", "full disks", now_s(), fills_disk=True))
        log.close()
        await child.send(WORK)
        await until(lambda: child.excuses or child.checks)
        assert ([one.excuse.name for one in child.excuses], child.checks) == (
            ["failed-program"],
            [],
        )
