"""How the work of the leader and of ``snapshot list`` grows with the number of schedules.

    python -m tidefs.tests.bench.schedules [SCHEDULES]

Each schedule creates two snapshots. The processor time for each schedule should not grow.
"""

import sys
import tempfile
import time

import click
import trio
from tidefs.deploy.admin.snapshots.lists import all_schedules, all_snapshots
from tidefs.fs.messages import meta
from tidefs.fs.messages.own_snapshots import SetOwnSchedule
from tidefs.metaserver.service import snapshot_schedule
from tidefs.tests.metaserver.live import Metaserver


class LongestStep(trio.abc.Instrument):
    """Records the longest CPU time for which the snapshot scheduler blocks the event loop."""

    longest_s = total_s = 0

    def before_task_step(self, task):
        self._began_s = time.thread_time()

    def after_task_step(self, task):
        if "SnapshotScheduler" in task.name:
            took_s = time.thread_time() - self._began_s
            self.longest_s, self.total_s = max(self.longest_s, took_s), self.total_s + took_s


async def measure(count, directory, steps):
    snapshot_schedule.RUN_INTERVAL_S = 3_600
    async with trio.open_nursery() as nursery:
        server = await Metaserver(directory, nursery).start()
        client = await server.client()
        for part in range(5):
            began_s = steps.total_s
            for number in range(count // 5):
                request = meta.MakeDirectory(1, b"%d-%d" % (part, number), 0o755, 0, 0)
                inode = (await client.change(request)).attributes.inode
                await client.call(SetOwnSchedule(inode, 0, 24, 7))
            each_ms = (steps.total_s - began_s) * 1000 / (count // 5)
            click.echo(f"fifth {part + 1}: {each_ms:.2f} ms in the scheduler per schedule")
        click.echo(f"longest step of the scheduler: {steps.longest_s * 1000:.1f} ms")
        began_s = time.process_time()
        found, paths = await all_snapshots(client), await all_schedules(client)
        took_s = time.process_time() - began_s
        click.echo(f"list: {len(found)} snapshots, {len(paths)} paths, {took_s:.2f} s")
        nursery.cancel_scope.cancel()


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        instrument = LongestStep()
        wanted = int(sys.argv[1]) if sys.argv[1:] else 5_000
        trio.run(measure, wanted, temporary, instrument, instruments=[instrument])
