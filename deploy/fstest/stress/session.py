"""Runs a stress test from set-up to clean-up, and ends it early on a signal."""

import trio

from ..testbed.recordings import around
from ..testbed.time_source import now_s, wall_s
from ..testbed.together import until_signal
from .model import Plan, Verdict
from .outcome import Outcome
from .report.progress import ProgressDisplay
from .rounds import Rounds
from .testbed import Testbed, open_testbed


async def run(plan: Plan, omitted: dict[str, str]) -> Outcome:
    """Run the test. A signal cancels it; further signals do not disturb the clean-up."""
    outcome = Outcome(plan, omitted, now_s(), wall_s())
    display = ProgressDisplay(outcome.began_s)

    def note_signal() -> None:
        display.say("interrupted: cleaning up")
        outcome.is_interrupted = True

    async with trio.open_nursery() as nursery:
        nursery.start_soon(display.run)
        async with (
            until_signal(note_signal),
            open_testbed(plan, display.say, outcome.began_s) as testbed,
        ):
            try:
                await Rounds(testbed, outcome, display).run()
                # After a failure, the faults of a temporary cluster may not have been repaired.
                if outcome.verdict is not Verdict.VIOLATED or not plan.is_temporary:
                    await testbed.unmount()
            finally:
                outcome.ended_s = now_s()
                outcome.add(testbed.check_processes())
                _add_events(outcome, testbed)
        nursery.cancel_scope.cancel()
    return outcome


def _add_events(outcome: Outcome, testbed: Testbed) -> None:
    violations = [one for one in outcome.checks if one.verdict is Verdict.VIOLATED and one.paths]
    recorded = testbed.recorded() if violations else []
    for check in violations:
        calls = [(step.began_s, step.ended_s) for step in check.steps]
        outcome.set_events(check, around(check.paths, calls, recorded, outcome.began_s))
