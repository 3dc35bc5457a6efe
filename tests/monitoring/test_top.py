"""``tidefs top``: from the leader's sums to rates and tables."""

import pytest
import trio
from click.testing import CliRunner
from tidefs.deploy.admin.reports.activity import ActivityWatch, Interval
from tidefs.deploy.cli.commands.top import lines
from tidefs.deploy.cli.dispatch import tidefs
from tidefs.deploy.terminal.exits import Exit
from tidefs.fs.messages.monitoring import WATCH_MS, Activity, ActivityRow, Load


def row(session, volume, operations, host="alpha"):
    metadata = Load(operations, 0, 0, 2_000 * operations)
    data = Load(operations, 1024 * operations, 0, 500 * operations)
    return ActivityRow(session, host, 42, len(volume), volume, metadata, data)


class SteadyLeader:
    """A leader whose one active client runs 10 operations/s. It fails over at ``failover_s``."""

    def __init__(self, failover_s):
        self.asked_s = []
        self._began_s, self._failover_s = trio.current_time(), failover_s

    async def ask(self):
        now_s = trio.current_time() - self._began_s
        self.asked_s.append(now_s)
        is_new = now_s >= self._failover_s
        led_s = now_s - self._failover_s * is_new
        rows = [row(1, "v", round(10 * led_s)), row(2, "v", 5, "idle")]
        return Activity(bytes([is_new]), round(led_s * 1e6), rows)


@pytest.mark.parametrize(("seconds", "failover_s"), [(2, 3), (60, 82)])
async def test_rates_are_right_across_a_failover(autojump_clock, seconds, failover_s):
    leader = SteadyLeader(failover_s)
    watch = ActivityWatch(leader.ask)
    reports = [(await watch.measure(seconds)).as_builtins() for _ in range(3)]
    assert [one["interrupted"] for one in reports] == [False, True, False]
    for report in reports:
        assert report["volumes"] == [
            {
                "volume": "v",
                "metadata_ops_per_s": 10,
                "metadata_latency_ms": 2,
                "data_ops_per_s": 10,
                "data_latency_ms": 0.5,
                "read_bytes_per_s": 10_240,
                "written_bytes_per_s": 0,
            }
        ]
        assert [one["host"] for one in report["clients"]] == ["alpha"]
    gaps_s = [
        after - before for before, after in zip(leader.asked_s, leader.asked_s[1:], strict=False)
    ]
    assert max(gaps_s) < WATCH_MS / 1000


def test_tables_have_the_busiest_first_and_no_control_characters():
    rows = [row(1, "a", 2), row(1, "bb", 4), row(2, "bb", 200, "\x1b[2J\n")]
    text = [" ".join(line.split()) for line in lines("tide", Interval(2, rows, False))]
    assert text[3:5] == [
        "\\x1b[2J\\n 2 100 2.00 100 0.50 100 KiB 0 B",
        "alpha 1 3.0 2.00 3.0 0.50 3 KiB 0 B",
    ]
    assert [line.split()[:2] for line in text[7:]] == [["bb", "102"], ["a", "1.0"]]


def test_the_tables_fit_the_terminal():
    rows = [row(number, "v" * number, number) for number in range(1, 40)]
    text = lines("tide", Interval(1, rows, True), 23)
    assert len(text) == 23
    assert text[-1] == "(32 more)"


@pytest.mark.parametrize(
    "words", ["--interval=0s", "--interval=soon", "--count=0", "--once --count=2"]
)
def test_invalid_options(tmp_path, words):
    result = CliRunner().invoke(tidefs, ["top", str(tmp_path), *words.split()])
    assert result.exit_code == Exit.USAGE
    assert words.split()[0].partition("=")[0] in result.output
