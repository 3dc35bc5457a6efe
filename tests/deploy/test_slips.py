"""An administrator's slip works, or is refused with the remedy before anything changes."""

import os
import socket

import msgspec
import pytest
from click.testing import CliRunner
from tidefs.deploy.admin.leader.sources import Source
from tidefs.deploy.admin.leader.target import Target
from tidefs.deploy.cli.commands.mount_process import log_of
from tidefs.deploy.cli.dispatch import tidefs
from tidefs.deploy.local_cluster import access
from tidefs.deploy.local_cluster import cluster as cluster_module
from tidefs.deploy.local_cluster.cluster import Cluster, make_directory, open_or_create
from tidefs.deploy.local_cluster.cluster_file import EMBEDDED, read, write
from tidefs.deploy.local_cluster.mount_refs import keep_running, live_refs, use_cluster
from tidefs.deploy.terminal.exits import Exit, Failure
from tidefs.fs.process.config import Config, load
from tidefs.tests.capabilities import require

USER = 5001


def run(*words):
    return CliRunner().invoke(tidefs, list(map(str, words)), catch_exceptions=False)


def owners(directory):
    return {path.lstat().st_uid for path in directory.rglob("*")}


@pytest.fixture(autouse=True)
def _no_servers(monkeypatch):
    monkeypatch.setattr(cluster_module, "spawn_server", lambda *_: pytest.fail("a server starts"))


@pytest.fixture
def cluster(tmp_path):
    return open_or_create(make_directory(tmp_path / "tide"), EMBEDDED)[0]


@pytest.fixture
def foreign(cluster):
    """The directory of a cluster that another user has started."""
    require("users")
    access.secure(cluster.directory, cluster.file)
    keep_running(cluster.directory)
    (cluster.directory / "meta-1/config.toml").touch()
    for path in (cluster.directory, *cluster.directory.rglob("*")):
        os.chown(path, USER, USER)
    return cluster.directory


@pytest.mark.parametrize("command", ["up", "access enable", "cluster recover --yes"])
def test_root_changes_no_cluster_of_a_user(foreign, command):
    result = run(*command.split(), foreign)
    assert (result.exit_code, "chown -R" in result.output) == (Exit.MISSING_PREREQUISITE, True)
    assert owners(foreign) == {USER}


def test_root_mounts_only_the_running_cluster_of_a_user(foreign, tmp_path, monkeypatch):
    with pytest.raises(Failure, match="as that user"), use_cluster(foreign, tmp_path, pytest.fail):
        pass
    monkeypatch.setattr(Cluster, "running", lambda self: {"meta-1": os.getpid()})
    with use_cluster(foreign, tmp_path, pytest.fail):
        assert live_refs(foreign)
        assert owners(foreign) == {USER}
    assert not log_of(Source(foreign, []), "/mnt").is_relative_to(foreign)
    assert Target(str(foreign)).memory() is None


def test_root_stops_the_cluster_of_a_user(foreign):
    assert run("down", foreign).exit_code == Exit.OK
    assert owners(foreign) == {USER}


def test_a_host_name_on_loopback_is_refused(tmp_path):
    """This form counts as a name, but the C library resolves it without a name server."""
    result = run("up", tmp_path / "new", "--address", "127.1")
    assert (result.exit_code, "/etc/hosts" in result.output) == (Exit.USAGE, True)
    assert not (tmp_path / "new").exists()
    for deliberate in ("localhost", "127.0.1.1"):
        access.check_own_address(deliberate)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-16-be"])
def test_files_from_a_windows_editor_are_read(cluster, encoding):
    class Named(Config):
        name: str

    path = cluster.directory / "cluster.toml"
    path.write_text("\ufeff" + path.read_text(), encoding, newline="\r\n")
    assert read(cluster.directory) == cluster.file
    path.write_text('\ufeffname = "é"\n', encoding, newline="\r\n")
    assert load(path, Named).name == "é"
    path.write_text("# é\n", "cp1252")
    with pytest.raises(Failure, match="save it as UTF-8"):
        read(cluster.directory)


def test_an_unresolved_name_is_not_taken_for_a_changed_address(cluster, monkeypatch):
    def getaddrinfo(*_):
        raise socket.gaierror(socket.EAI_AGAIN, "told to fail")

    write(cluster.directory, msgspec.structs.replace(cluster.file, address="alpha.test"))
    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    assert "cannot be resolved" in run("up", cluster.directory).output
