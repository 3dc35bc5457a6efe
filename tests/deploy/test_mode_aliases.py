"""Each place where a user names a mode accepts the aliases, and passes on the canonical name."""

import pytest
from tidefs.client.options import parse_options, split_words
from tidefs.deploy.api.admin import arguments
from tidefs.deploy.api.connect.connecting import Settings
from tidefs.deploy.cli.commands import mount, stress, volume
from tidefs.deploy.kubernetes.csi.arguments import parameters

pytestmark = pytest.mark.parametrize(
    ("alias", "name"), [("sequential", "strict"), ("close-to-open", "nfs"), ("session", "afs")]
)


def test_mount_options(alias, name):
    assert split_words([f"volume={alias}, mode={alias}"]) == [f"volume={alias}", f"mode={name}"]
    for word, option in (alias, None), (alias, name), (name, alias):
        assert parse_options([f"mode={word}"], mode=option) == parse_options([], mode=name)


def test_commands(alias, name):
    for command in mount.mount, volume.volume.commands["create"], volume.volume.commands["set"]:
        assert command.make_context("", ["a", "b", "--mode", alias]).params["mode"] == name
    given = stress.stress.make_context("", ["--mode", alias, "--as-if", alias]).params
    assert given["mode"] == given["as_if"] == name


def test_the_python_api(alias, name):
    assert arguments.settings(alias, None, None, None).mode == name
    for source in "./cluster", "tidefs://localhost:7000/a":
        assert Settings(source, "/", None, alias, False, None, 1, None).checked().mode == name


def test_a_storage_class(alias, name):
    assert parameters({"mode": alias}).mode == name
