"""The standard names of options and choices, and the released names that stay valid beside them."""

from types import SimpleNamespace

import click
import pytest
from click.testing import CliRunner
from tidefs.deploy.cli.commands import conflicts
from tidefs.deploy.cli.dispatch import tidefs


def parsed(path, arguments):
    """The parameters that the subcommand at ``path`` would be called with."""
    command = tidefs
    for name in path:
        command = command.get_command(click.Context(command), name)
    return command.make_context(path[-1], arguments).params


@pytest.mark.parametrize(
    ("path", "standard", "released", "arguments", "expected"),
    [
        ("cluster set", "--replicas", "--copies", "2 DIR", 2),
        ("volume create", "--replicas", "--copies", "2 DIR home", 2),
        ("volume set", "--replicas", "--copies", "2 DIR home", 2),
        ("volume create", "--detached", "--nowhere", "DIR home", True),
        ("volume mount", "--detached", "--nowhere", "DIR home", True),
        ("install-helpers", "--directory", "--folder", "helpers", "helpers"),
    ],
)
def test_both_names_of_an_option_are_equivalent(path, standard, released, arguments, expected):
    new, old = (parsed(path.split(), [name, *arguments.split()]) for name in (standard, released))
    assert new == old
    assert str(expected) in map(str, new.values())
    shown = CliRunner().invoke(tidefs, [*path.split(), "--help"]).output
    assert f"{standard}, {released}" in shown


@pytest.mark.parametrize(
    ("choice", "applied"),
    [("local", "local"), ("ours", "local"), ("remote", "remote"), ("theirs", "remote")],
)
def test_both_names_of_a_resolution_are_equivalent(choice, applied, monkeypatch, capsys):
    resolution = SimpleNamespace(resolve=lambda name, program: name)
    monkeypatch.setattr(conflicts, "Resolution", lambda *_, force: resolution)
    monkeypatch.setattr(conflicts, "with_mount", lambda *_: [SimpleNamespace(number=3)])
    conflicts.resolve.callback("/mnt", ("3", choice), None, False)
    assert capsys.readouterr().out == f"conflict 3 is resolved: {applied}\n"
