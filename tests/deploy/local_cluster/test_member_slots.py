"""Metaserver slots in a cluster directory: creation, replacement and removal, with
interruptions."""

import socket
import tomllib

import pytest
import trio
from tidefs.deploy.local_cluster import data_directories, member_slots
from tidefs.deploy.local_cluster.cluster import Cluster, open_cluster, open_or_create
from tidefs.deploy.local_cluster.cluster_file import EMBEDDED, Shape, read
from tidefs.deploy.terminal.exits import Exit, Failure
from tidefs.fs.messages.hello import METASERVER
from tidefs.fs.ports.disk_real import RealDisk
from tidefs.fs.rpc.handshake import Identity
from tidefs.metaserver.storage.data_directory import open_directory

THREE = Shape(metaservers=3, chunkservers=1, replicas=1, tcp=True)


class CrashError(Exception):
    """Simulates a kill of the command at this point."""


def crash(*arguments, **options):
    raise CrashError


def say_nothing(text):
    raise AssertionError(f"nothing was to be said: {text}")


@pytest.fixture
def cluster(tmp_path):
    return open_or_create(tmp_path, THREE)[0]


def meta(cluster, number=0):
    return cluster.file.of(METASERVER)[number]


def founded(cluster, member):
    """Return the initial group configuration that is stored in the data directory of a member."""
    data = str(cluster.member_directory(member) / "data")
    identity = Identity(cluster.file.cluster, METASERVER, member.server)
    place = cluster.address_of(member)
    return trio.run(open_directory, RealDisk(data), identity, data, place)


def names(directory):
    return {path.name for path in directory.iterdir()}


class TestCreation:
    """A new cluster."""

    def test_every_metaserver_is_formatted_as_a_founder(self, cluster):
        ids = [member.server for member in cluster.file.of(METASERVER)]
        for member in cluster.file.of(METASERVER):
            assert founded(cluster, member).voters == ids
        assert {"meta-1", "meta-2", "meta-3"} <= names(cluster.directory)

    def test_an_embedded_cluster_founds_a_group_of_one(self, tmp_path):
        cluster, _ = open_or_create(tmp_path, EMBEDDED)
        assert founded(cluster, meta(cluster)).voters == [meta(cluster).server]

    def test_interrupted_before_the_cluster_file_is_written(self, tmp_path, monkeypatch):
        with monkeypatch.context() as patch:
            patch.setattr("tidefs.deploy.local_cluster.cluster.write", crash)
            with pytest.raises(CrashError):
                open_or_create(tmp_path, THREE)
        assert len(names(tmp_path)) == 4, "the four that were begun"
        cluster, made = open_or_create(tmp_path, THREE)
        assert made
        assert names(tmp_path) == {"cluster.toml", "chunk-1", "meta-1", "meta-2", "meta-3"}
        assert len(founded(cluster, meta(cluster)).voters) == 3

    def test_interrupted_during_formatting(self, tmp_path, monkeypatch):
        with monkeypatch.context() as patch:
            patch.setattr(data_directories.data_directory, "format_directory", crash)
            with pytest.raises(CrashError):
                open_or_create(tmp_path, THREE)
        assert open_or_create(tmp_path, THREE)[1]

    def test_interrupted_before_the_directories_are_renamed(self, tmp_path, monkeypatch):
        with monkeypatch.context() as patch:
            patch.setattr(data_directories, "rename_new", crash)
            with pytest.raises(CrashError):
                open_or_create(tmp_path, THREE)
        cluster, made = open_or_create(tmp_path, THREE)
        assert not made
        data_directories.rename_new(tmp_path, cluster.file.members)
        assert names(tmp_path) == {"cluster.toml", "chunk-1", "meta-1", "meta-2", "meta-3"}
        for member in cluster.file.of(METASERVER):
            assert founded(cluster, member).voters

    def test_configurations_name_all_members(self, cluster):
        for member in cluster.file.of(METASERVER):
            values = tomllib.loads(cluster._config(member))
            assert [one["server"] for one in values["members"]] == [
                one.server for one in cluster.file.of(METASERVER)
            ]
            assert values["members"][1]["addresses"] == cluster.addresses(meta(cluster, 1))
        (chunk,) = cluster.file.of("chunkserver")
        values = tomllib.loads(cluster._config(chunk))
        assert values["metaservers"] == cluster.metaserver_addresses()
        assert len(values["metaservers"]) == 6


class TestLoss:
    """Lost data directories."""

    @pytest.mark.parametrize("what", ["meta-2", "meta-2/data", "meta-2/data/identity"])
    def test_the_loss_is_reported_with_its_remedy(self, what, cluster):
        path = cluster.directory / what
        path.rename(cluster.directory / "lost")
        assert data_directories.is_lost(cluster.member_directory(meta(cluster, 1)))
        troubles = cluster.cannot_start(cluster.file.of(METASERVER))
        assert list(troubles) == ["meta-2"]
        assert f"`tidefs cluster replace {cluster.directory} meta-2`" in troubles["meta-2"].message

    def test_the_only_metaserver_needs_a_backup(self, tmp_path):
        cluster, _ = open_or_create(tmp_path, EMBEDDED)
        (tmp_path / "meta-1").rename(tmp_path / "lost")
        with pytest.raises(Failure) as caught:
            cluster.start(say_nothing, only=["meta-1"])
        assert caught.value.exit_code == Exit.FOREIGN
        assert "restore the directory from a backup" in caught.value.message


def test_a_port_in_use_blocks_only_one_of_three_metaservers(cluster):
    with socket.socket() as other:
        other.bind(("127.0.0.1", meta(cluster).port))
        other.listen()
        troubles = cluster.cannot_start(cluster.file.of(METASERVER))
        assert list(troubles) == ["meta-1"]
        assert str(meta(cluster).port) in troubles["meta-1"].message
        cluster.check_majority(troubles, ["meta-2", "meta-3"])
        with pytest.raises(Failure, match="meta-1"):
            cluster.check_majority(troubles, ["meta-2"])


class TestNewOnes:
    """Adding metaservers."""

    def test_new_members_are_formatted_to_join(self, cluster):
        new = member_slots.add_members(cluster, 2)
        assert [one.name for one in new] == ["meta-4", "meta-5"]
        assert all(one.port for one in new)
        found = open_cluster(cluster.directory)
        assert [one.name for one in found.file.members] == [
            *(f"meta-{number}" for number in range(1, 6)),
            "chunk-1",
        ]
        for one in new:
            assert founded(cluster, one).voters == []
        assert len(found.file.confirmed()) == found.file.group_size() == 3

    def test_new_members_of_a_cluster_without_ports_get_none(self, tmp_path):
        cluster, _ = open_or_create(tmp_path, EMBEDDED)
        assert [one.port for one in member_slots.add_members(cluster, 2)] == [0, 0]

    @pytest.mark.parametrize("step", ["format_new", "retire", "rename_new"])
    def test_interrupted(self, step, cluster, monkeypatch):
        with monkeypatch.context() as patch:
            patch.setattr(data_directories, step, crash)
            with pytest.raises(CrashError):
                member_slots.add_members(cluster, 2)
        cluster = open_cluster(cluster.directory)
        data_directories.rename_new(cluster.directory, cluster.file.of(METASERVER))
        new = [one for one in cluster.file.of(METASERVER) if one.joining]
        new = new or member_slots.add_members(cluster, 2)
        for one in new:
            assert founded(cluster, one).voters == []
        assert names(cluster.directory) == {
            "chunk-1",
            "cluster.toml",
            *(one.name for one in cluster.file.of(METASERVER)),
        }
        member_slots.confirm_members(cluster, [one.server for one in new])
        assert len(read(cluster.directory).confirmed()) == 5

    def test_an_existing_directory_of_the_same_name_is_preserved(self, cluster):
        (cluster.directory / "meta-4").mkdir()
        (cluster.directory / "meta-4" / "note").write_text("x")
        member_slots.add_members(cluster, 2)
        assert (cluster.directory / "removed-meta-4" / "note").exists()


class TestPassedOn:
    """A new metaserver under the name of an old one."""

    def test_the_name_stays_and_the_id_is_new(self, cluster):
        old = meta(cluster, 1)
        new, aside = member_slots.replace_member(cluster, old, [old.server])
        assert (new.name, new.port, new.replaces) == (old.name, old.port, [old.server])
        assert new.server != old.server
        assert aside == cluster.directory / "removed-meta-2"
        assert (aside / "data" / "identity").exists()
        assert founded(cluster, new).voters == []
        found = open_cluster(cluster.directory)
        assert [one.name for one in found.file.of(METASERVER)] == ["meta-1", "meta-2", "meta-3"]
        assert meta(found, 1) == new
        assert found.file.group_size() == 3

    def test_repeated_replacement(self, cluster):
        for expected in ("removed-meta-2", "removed-meta-2-2", "removed-meta-2-3"):
            old = meta(cluster, 1)
            assert (
                member_slots.replace_member(cluster, old, [old.server])[1]
                == cluster.directory / expected
            )

    def test_replacement_without_the_old_directory(self, cluster):
        (cluster.directory / "meta-2").rename(cluster.directory.parent / "elsewhere")
        assert member_slots.replace_member(cluster, meta(cluster, 1), [])[1] is None

    @pytest.mark.parametrize("step", ["retire", "format_new", "rename_new"])
    def test_interrupted(self, step, cluster, monkeypatch):
        old = meta(cluster, 1)
        with monkeypatch.context() as patch:
            patch.setattr(data_directories, step, crash)
            with pytest.raises(CrashError):
                member_slots.replace_member(cluster, old, [old.server])
        cluster = open_cluster(cluster.directory)
        data_directories.rename_new(cluster.directory, cluster.file.of(METASERVER))
        found = meta(cluster, 1)
        if step == "retire":
            assert founded(cluster, old).voters, "nothing has happened"
        elif step == "format_new":
            assert data_directories.is_lost(cluster.member_directory(old)), (
                "what is said leads to the same command"
            )
            assert found == old
        else:
            assert found.replaces == [old.server]
            assert founded(cluster, found).voters == []


class TestGivenUp:
    """Removing members."""

    def test_directories_of_removed_members_are_preserved(self, cluster):
        gone = meta(cluster, 2)
        kept = member_slots.remove_members(cluster, [gone.server], say_nothing)
        assert kept == {"meta-3": cluster.directory / "removed-meta-3"}
        assert kept["meta-3"].is_dir()
        assert [one.name for one in read(cluster.directory).of(METASERVER)] == ["meta-1", "meta-2"]

    def test_a_member_stays_removed_after_an_interruption(self, cluster, monkeypatch):
        with monkeypatch.context() as patch:
            patch.setattr(data_directories, "retire", crash)
            with pytest.raises(CrashError):
                member_slots.remove_members(cluster, [meta(cluster, 2).server], say_nothing)
        cluster = open_cluster(cluster.directory)
        assert len(cluster.file.of(METASERVER)) == 2
        assert [one.name for one in member_slots.add_members(cluster, 2)] == ["meta-3", "meta-4"]
        assert "removed-meta-3" in names(cluster.directory)


def test_confirmation_clears_the_list_of_replaced_members(cluster):
    old = meta(cluster)
    new, _ = member_slots.replace_member(cluster, old, [old.server])
    member_slots.confirm_members(cluster, [new.server])
    found = meta(Cluster(cluster.directory, read(cluster.directory)))
    assert (found.server, found.joining, found.replaces) == (new.server, False, [])
    assert "replaces" not in (cluster.directory / "cluster.toml").read_text()


def test_a_file_of_the_first_format_is_read(tmp_path):
    cluster, _ = open_or_create(tmp_path, EMBEDDED)
    path = tmp_path / "cluster.toml"
    text = path.read_text().replace("raises_replicas = true\n", "")
    path.write_text(text.replace("version = 5", "version = 1"))
    assert read(tmp_path).version == 1
    assert read(tmp_path).of(METASERVER) == cluster.file.of(METASERVER)
    member_slots.add_members(open_cluster(tmp_path), 2)
    assert read(tmp_path).version == 2
