"""Runs a test of crash states, from set-up to clean-up: record, unmount, and check."""

from pathlib import Path

import trio

from .....fs.ports.randomness import RealRandomness
from ...testbed.time_source import now_s
from ...testbed.together import until_signal
from ..child import started
from ..model import DIRECTORY_PREFIX, MOUNTS, CannotContinueError, Setting, StressPlan
from ..report.progress import ProgressDisplay
from ..testbed import Testbed, open_testbed
from .checking import judge
from .outcome import CrashOutcome
from .recording import record
from .user_commands import OUTPUT_VARIABLE, UserCommands

REMOVAL_MAX_S = 600


async def run(plan: StressPlan, keeps_going: bool) -> CrashOutcome:
    """Run the test. A signal cancels it; further signals do not disturb the clean-up."""
    outcome = CrashOutcome(plan, keeps_going)
    began_s = now_s()
    display = ProgressDisplay(began_s)
    display.set_status("starting")

    def note_signal() -> None:
        display.say("interrupted: cleaning up")
        outcome.is_interrupted = True

    async with trio.open_nursery() as nursery:
        nursery.start_soon(display.run)
        async with until_signal(note_signal), open_testbed(plan, display.say, began_s) as testbed:
            try:
                await _test(outcome, testbed, display)
            except CannotContinueError as error:
                outcome.obstacle = str(error)
        nursery.cancel_scope.cancel()
    return outcome


async def _test(outcome: CrashOutcome, testbed: Testbed, display: ProgressDisplay) -> None:
    plan = outcome.plan
    name = DIRECTORY_PREFIX + RealRandomness().bytes(4).hex()
    commands = UserCommands(plan, Path(testbed.mounts[0].point, name))
    setting = Setting(plan, 1, testbed.mounts, None, name, testbed.source, str(testbed.scratch), "")
    if not plan.is_temporary:
        testbed.note_files(setting)
    display.set_status("recording the program", at_once=True)
    recorded = await trio.to_thread.run_sync(
        record, commands, testbed.trace, abandon_on_cancel=True
    )
    outcome.calls = len(recorded.shown())
    outcome.misses_output = OUTPUT_VARIABLE in plan.check and not recorded.output
    outcome.misses_ranges = recorded.has_unknown_range()
    if not plan.is_temporary:
        await _remove_files(setting, display)
        testbed.note_files(None)
    await testbed.unmount()
    for check in testbed.check_processes():
        if check.detail:
            raise CannotContinueError(f"The recording may be wrong, because {check.detail}")
    if testbed.is_mounted:
        raise CannotContinueError("The mount of the test does not end: see its log (--logs).")
    await trio.to_thread.run_sync(judge, outcome, recorded, commands, display.set_status)


async def _remove_files(setting: Setting, display: ProgressDisplay) -> None:
    display.set_status("removing the files")
    async with started(MOUNTS, "removal_process", setting) as child:
        with trio.move_on_after(REMOVAL_MAX_S):
            await child.concluded.wait()
        if not child.concluded.is_set():
            display.say(f"warning: the removal does not end; remove {setting.directory} yourself")
        for check in child.checks:
            if check.detail:
                display.say(f"warning: {check.detail}")
