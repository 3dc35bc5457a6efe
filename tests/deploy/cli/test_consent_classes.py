"""Nothing that a user can invoke lacks a class in ``consent_classes.py``."""

import ast
import inspect
import re
from unittest.mock import MagicMock

import click
import pytest
from tidefs import admin
from tidefs.chunkserver.server import chunkserver
from tidefs.deploy.cli.dispatch import tidefs
from tidefs.deploy.dashboard import app
from tidefs.tests.deploy.cli import consent_classes as classes
from tidefs.tests.tidy.packages import ROOT


def commands_below(command, words=()):
    """Each command by its words, and each group that has options."""
    if command.params or not isinstance(command, click.Group):
        yield " ".join(words) or "tidefs", command
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            yield from commands_below(command.get_command(context, name), (*words, name))


COMMANDS = {**dict(commands_below(tidefs)), "chunkserver --config": chunkserver}


def options_of(command):
    options = (one for one in command.params if isinstance(one, click.Option))
    return {max(option.opts, key=len): option for option in options}


def test_every_command_and_option_is_classed_once():
    classed = [
        (name, sorted(options.split()))
        for entries in classes.HARMLESS_COMMANDS.values()
        for name, options in re.findall(r"^ {8}(\w.*):(.*(?:\n {12}.*)*)", entries, re.M)
    ]
    classed += [
        (name, sorted(["--yes", *filter(None, asking.causes), *asking.harmless_options.split()]))
        for name, asking in classes.ASKING_COMMANDS.items()
    ]
    found = {name: sorted(options_of(command)) for name, command in COMMANDS.items()}
    assert found == dict(classed), "class each difference in consent_classes.py"
    assert len(classed) == len(found)


def test_exactly_the_asking_commands_have_the_same_option_yes():
    helps = {
        name: options_of(command)["--yes"].help
        for name, command in COMMANDS.items()
        if "--yes" in options_of(command)
    }
    assert helps.keys() == classes.ASKING_COMMANDS.keys()
    assert len(set(helps.values())) == 1


@pytest.mark.parametrize("test", [one.test for one in classes.ASKING_COMMANDS.values() if one.test])
def test_the_named_test_of_an_asking_command_refuses_and_agrees(test):
    path, name = test.split("::")
    tree = ast.parse((ROOT / "tests" / path).read_text())
    (function,) = (one for one in tree.body if getattr(one, "name", "") == name)
    assert "Exit.USAGE" in ast.unparse(function)
    assert "--yes" in ast.unparse(tree)


def test_every_operation_of_the_library_is_classed():
    operations = {
        name: "yes" in inspect.signature(method).parameters
        for name, method in vars(admin.AsyncAdmin).items()
        if not name.startswith("_")
    }
    asking = dict.fromkeys(classes.ASKING_OPERATIONS.split(), True)
    assert operations == dict.fromkeys(classes.HARMLESS_OPERATIONS.split(), False) | asking


def test_every_action_of_the_dashboard_is_classed(monkeypatch):
    monkeypatch.setattr(app, "Guard", lambda inner, *arguments, **options: inner)
    routes = app.application(MagicMock(), MagicMock(), allow_changes=True).routes
    actions = [one.path.removeprefix("/api/") for one in routes if one.methods - {"GET", "HEAD"}]
    assert sorted(actions) == sorted(f"{classes.ASKING_ACTIONS} {classes.HARMLESS_ACTIONS}".split())
