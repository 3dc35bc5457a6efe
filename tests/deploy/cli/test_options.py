"""Options and output of ``volume``, ``stats`` and ``trash``, without servers."""

import json
from types import SimpleNamespace

import pytest
import trio
from click.testing import CliRunner
from tidefs.deploy.admin.mounts import statistics_reader
from tidefs.deploy.api.admin import commands
from tidefs.deploy.cli.commands import volume as volume_command
from tidefs.deploy.cli.dispatch import tidefs
from tidefs.deploy.terminal.exits import Exit
from tidefs.fs.errors import Code, TideError
from tidefs.fs.messages.names import GetNames
from tidefs.fs.messages.volume_losses import PreviewSettings, VolumeLosses
from tidefs.fs.messages.volumes import Volume, Volumes


def run(*words):
    return CliRunner().invoke(tidefs, words)


def volume_at(root, name, parent):
    return Volume(root, name, parent, name.encode(), "", 0, 0, 0, 0, 1, False)


@pytest.fixture
def leader(monkeypatch):
    """A scripted leader that lists ``volumes``, and refuses names as to a limited machine."""

    async def call(request):
        leader.requests.append(request)
        if isinstance(request, GetNames):
            raise TideError(Code.WRONG_ROLE)
        if isinstance(request, PreviewSettings):
            return VolumeLosses()
        return Volumes(leader.volumes)

    leader = SimpleNamespace(call=call, requests=[], volumes=[volume_at(1, "root", 0)])
    for module in (commands, volume_command):
        monkeypatch.setattr(module, "in_session", lambda target, work: trio.run(work, leader))
    return leader


@pytest.mark.parametrize(
    ("volumes", "where"),
    [
        ([volume_at(9, "home", 0)], "-"),
        ([volume_at(9, "home", 5)], "-"),
        ([volume_at(9, "home", 1)], "/home"),
        ([volume_at(1, "root", 0), volume_at(9, "home", 0)], "nowhere"),
    ],
)
def test_a_hidden_location_is_not_shown_as_detached(leader, volumes, where):
    leader.volumes = volumes
    assert run("volume", "list", "127.0.0.1:1").output.split()[-1] == where
    listed = json.loads(run("volume", "list", "127.0.0.1:1", "--json").output)["volumes"]
    assert listed[-1]["path_known"] == (where != "-")


@pytest.mark.parametrize(
    ("given", "seconds", "shown"),
    [
        ("500ms", 1, "for 1 second"),
        ("90min", 5_400, "for 90 minutes"),
        ("36h", 129_600, "for 36 hours"),
        ("60d", 5_184_000, "for 60 days"),
        ("none", 0, "no more"),
        ("off", 0, "no more"),
    ],
)
def test_the_trash_retention_is_rounded_up_and_shown_exactly(leader, given, seconds, shown):
    result = run("volume", "set", "127.0.0.1:1", "root", "--trash", given)
    assert result.output.endswith(f" {shown}\n")
    assert leader.requests[-1].seconds == seconds


def test_watch_prints_json_lines(monkeypatch):
    totals = [10, 25, 26]

    def sample(point, attribute):
        if not totals:
            raise KeyboardInterrupt
        total = totals.pop(0)
        counts = {key: {"read": total} for key in ("operations", "waited", "round_trips")}
        return {**counts, "recalls": total, "dirty_bytes": total}

    monkeypatch.setattr(statistics_reader, "read_json", sample)
    result = run("stats", "mnt", "--watch", "1ms", "--json")
    found = [json.loads(line) for line in result.stdout.splitlines()]
    assert [(one["operations"], one["recalls"], one["dirty_bytes"]) for one in found] == [
        ({"read": 15}, 15, 25),
        ({"read": 1}, 1, 26),
    ]


def test_all_excludes_within(tmp_path):
    result = run("trash", "restore", str(tmp_path), "--all", "--within", "1h")
    assert result.exit_code == Exit.USAGE
    assert "either --all or --within" in result.output
