"""``tidefs install-helpers --backup`` and ``--mirror`` for several clusters on one machine."""

import shlex
import shutil

import pytest
from tidefs.deploy.local_cluster.cluster import make_directory, open_or_create
from tidefs.deploy.local_cluster.cluster_file import EMBEDDED
from tidefs.deploy.terminal.exits import Exit
from tidefs.tests.deploy.admin.mirror.pairs import command

FIRST, SECOND, SOURCE = "127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:9"
RUN_OF_0_5 = {
    "backup": 'backup run "tcp:127.0.0.1:1" -- /bin/echo "{part}"',
    "mirror": 'mirror run "tcp:127.0.0.1:9" "tcp:127.0.0.1:1" "--every=900000ms" "--keep=24"',
}

each_kind = pytest.mark.parametrize("kind", ["backup", "mirror"])


@pytest.fixture
def units(tmp_path):
    (tmp_path / "units").mkdir()
    return tmp_path / "units"


def install(units, kind, cluster, *options, variant=1):
    words = {
        "backup": (cluster, "--", "echo", "{part}", variant),
        "mirror": ("--", SOURCE, cluster, f"--every={variant}h"),
    }[kind]
    return helpers(units, *options, f"--{kind}", *words).output


def helpers(units, *words, **expected):
    return command("install-helpers", "--unit-directory", units, *words, **expected)


def texts(units):
    return {one.name: one.read_text() for one in units.iterdir()}


@each_kind
def test_each_cluster_has_its_own_units(units, kind):
    install(units, kind, FIRST)
    first = texts(units)
    said = install(units, kind, SECOND)
    second = {name: text for name, text in texts(units).items() if name not in first}
    assert texts(units) == first | second
    assert sorted(second) == sorted(name.replace(".", "-2.") for name in first)
    assert f"enable --now {kind}-tidefs-2." in said
    assert f"{kind}-tidefs.service is unchanged" in said
    assert SECOND in second[f"{kind}-tidefs-2.service"]
    if kind == "backup":
        assert "=-/etc/tidefs/backup.env\n" in first["backup-tidefs.service"]
        assert "=-/etc/tidefs/backup-2.env\n" in second["backup-tidefs-2.service"]

    assert "nothing to remove" in install(units, kind, "127.0.0.1:3", "--undo")
    install(units, kind, FIRST, "--undo")
    assert "replaces" not in install(units, kind, SECOND)
    assert texts(units) == second


@each_kind
def test_a_unit_of_release_0_5_is_retained_or_updated(units, kind):
    unit = units / f"{kind}-tidefs.service"
    text = (
        f"# Written by `tidefs install-helpers --{kind}`. For changes use `systemctl edit`.\n"
        f"[Service]\nExecStart=/usr/bin/python3 -P -m tidefs.deploy {RUN_OF_0_5[kind]}\n"
    )
    unit.write_text(text)
    install(units, kind, SECOND)
    assert unit.read_text() == text
    said = install(units, kind, f"127.0.0.1:5,{FIRST}")
    assert f"replaces the command:  tidefs {kind} run tcp:" in said
    assert "127.0.0.1:5" in unit.read_text()
    assert len([*units.glob("*.service")]) == 2


@each_kind
@pytest.mark.parametrize("name", ["tide", "a,b 100%% $$x \"q\\x41' é\n"])
def test_a_directory_is_recognised_even_after_its_deletion(tmp_path, units, kind, name):
    directory = open_or_create(make_directory(tmp_path / name), EMBEDDED)[0].directory
    install(units, kind, directory)
    assert "replaces" in install(units, kind, directory, variant=2)
    assert len([*units.glob("*.service")]) == 1
    shutil.rmtree(directory)
    install(units, kind, directory, "--undo")
    assert not texts(units)


def test_undo_does_not_choose_among_mirrors(units):
    install(units, "mirror", FIRST)
    install(units, "mirror", SECOND)
    said = helpers(units, "--mirror", "--undo", code=Exit.USAGE).output
    helpers(units, "--mirror", "--undo", *shlex.split(said.splitlines()[-1]))
    assert len(texts(units)) == 1
    helpers(units, "--mirror", "--undo")
    assert not texts(units)
