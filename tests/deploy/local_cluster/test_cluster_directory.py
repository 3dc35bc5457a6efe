"""The cluster directory: its contents, and the errors that are reported when they are invalid."""

import os
import tempfile
import threading
import tomllib
from pathlib import Path

import msgspec
import pytest
from tidefs.deploy.admin.leader.sources import parse_source
from tidefs.deploy.local_cluster import cluster as clusters
from tidefs.deploy.local_cluster.cluster import (
    Cluster,
    make_directory,
    open_cluster,
    open_or_create,
)
from tidefs.deploy.local_cluster.cluster_directory import locked, write_safely
from tidefs.deploy.local_cluster.cluster_file import EMBEDDED, Shape, compose, read, write
from tidefs.deploy.terminal.exits import Exit, Failure

THREE = Shape(metaservers=1, chunkservers=3, replicas=3, tcp=True)


def say_nothing(text):
    raise AssertionError(f"nothing was to be said: {text}")


def new(directory, shape=THREE):
    directory = make_directory(directory)
    return open_or_create(directory, shape)[0]


def fails(exit_code, work, *arguments):
    with pytest.raises(Failure) as caught:
        work(*arguments)
    assert caught.value.exit_code == exit_code
    return caught.value.message


@pytest.fixture
def short_directory():
    """A directory with a short path, regardless of the length of pytest's ``tmp_path``."""
    with tempfile.TemporaryDirectory() as name:
        yield Path(name)


def test_the_cluster_file_round_trips(tmp_path):
    made = new(tmp_path / "c")
    found = open_cluster(tmp_path / "c")
    assert found.file == made.file
    assert [member.name for member in found.file.members] == [
        "meta-1",
        "chunk-1",
        "chunk-2",
        "chunk-3",
    ]
    ports = [member.port for member in found.file.members]
    assert all(0 < port < 65536 for port in ports)
    assert len(set(ports)) == 4


def test_a_concurrently_created_cluster_is_not_foreign(tmp_path, monkeypatch):
    def late(directory):
        monkeypatch.undo()
        Cluster(tmp_path, compose(THREE)).create()
        return os.listdir(directory)

    monkeypatch.setattr(os, "listdir", late)
    assert make_directory(tmp_path) == tmp_path
    assert not open_or_create(tmp_path, THREE)[1]


def test_opening_again_creates_no_new_cluster(tmp_path):
    made = new(tmp_path)
    again, is_new = open_or_create(tmp_path, EMBEDDED)
    assert not is_new
    assert again.file == made.file


def test_the_directory_is_for_its_owner_only(tmp_path):
    new(tmp_path / "c")
    assert (tmp_path / "c").stat().st_mode & 0o777 == 0o700


def test_an_embedded_cluster_has_only_unix_addresses(tmp_path):
    made = new(tmp_path, EMBEDDED)
    assert [address.partition(":")[0] for address in made.metaserver_addresses()] == ["unix"]


def test_a_crash_during_creation_does_not_block_a_retry(tmp_path):
    (tmp_path / "cluster.toml.new").write_text("half of")
    (tmp_path / "lock").write_text("")
    assert new(tmp_path).file == open_cluster(tmp_path).file


@pytest.mark.full
@pytest.mark.parametrize(
    ("old", "new_text", "words"),
    [
        ("version = 2", "version = 6", "use the version that wrote it"),
        ("version = 2", "version = 0", "version is 0"),
        ("version = 2", "", "version"),
        ("replicas = 3", "replicas = 4", "4 replicas need as many chunkservers"),
        ("replicas = 3", 'replicas = "three"', "replicas"),
        ("replicas = 3", "replicas = 3\nreplicsa = 3", "replicsa"),
        ('name = "chunk-2"', 'name = "chunk-1"', "the same name"),
        ('name = "chunk-2"', 'name = "../chunk-2"', "cannot be the name"),
        ('role = "metaserver"', 'role = "chunkserver"', "no metaserver"),
        ('role = "metaserver"', 'role = "king"', "no such role"),
        ("replicas = 3", "replicas = = 3", "is damaged"),
    ],
)
def test_a_damaged_cluster_file_is_reported(old, new_text, words, tmp_path):
    new(tmp_path)
    path = tmp_path / "cluster.toml"
    path.write_text(path.read_text().replace(old, new_text))
    message = fails(Exit.FOREIGN, open_cluster, tmp_path)
    assert str(path) in message
    assert words in message


def test_a_cluster_file_with_invalid_utf8_is_reported(tmp_path):
    new(tmp_path)
    (tmp_path / "cluster.toml").write_bytes(b"\xff\xfe")
    assert "is damaged" in fails(Exit.FOREIGN, open_cluster, tmp_path)


@pytest.mark.parametrize("text", ["plain", 'a"b', "back\\slash", "ü漢😀", "tab\tand\x7f", "\n"])
def test_text_survives_toml(text, tmp_path):
    file = msgspec.structs.replace(
        new(tmp_path).file, metaserver={"key": text, "number": 7}, elsewhere=[text, "other"]
    )
    write(tmp_path, file)
    assert read(tmp_path) == file.with_version()


def test_each_member_is_a_table_to_which_a_user_can_add_a_line(tmp_path):
    members = new(tmp_path).file.members
    path = tmp_path / "cluster.toml"
    assert path.read_text().count("\n[[members]]\n") == len(members)
    path.write_text(path.read_text() + 'labels = ["disk=ssd"]\n[metaserver]\nreplicas = 1\n')
    assert read(tmp_path).members[-1].labels == ["disk=ssd"]


def test_a_directory_name_with_invalid_utf8_is_refused(tmp_path):
    directory = os.fsdecode(os.fsencode(tmp_path) + b"/\xff")
    assert "UTF-8" in fails(Exit.FOREIGN, make_directory, Path(directory))


def test_a_long_path_gets_sockets_elsewhere(tmp_path, monkeypatch, short_directory):
    monkeypatch.setattr(clusters, "runtime_directory", lambda: short_directory)
    deep = tmp_path / ("x" * 100)
    made = new(deep)
    made.make_socket_directory()
    addresses = made.metaserver_addresses()
    assert len(addresses[0]) < 108
    assert (deep / "run").is_symlink()
    monkeypatch.undo()
    assert open_cluster(deep).metaserver_addresses() == addresses, "the link is what counts"


def test_another_users_socket_directory_is_refused(tmp_path, monkeypatch):
    made = new(tmp_path / "c")
    (tmp_path / "bait").mkdir()
    (tmp_path / "trap").symlink_to(tmp_path / "bait")
    (tmp_path / "c" / "run").symlink_to(tmp_path / "trap")
    assert "belongs to another user" in fails(Exit.FOREIGN, made.make_socket_directory)


def test_a_port_in_use_is_reported(tmp_path):
    made = new(tmp_path)
    with clusters.socket.socket() as other:
        other.bind(("127.0.0.1", made.file.members[1].port))
        other.listen()
        message = fails(Exit.BUSY, made.start, say_nothing)
    assert "chunk-1" in message
    assert str(made.file.members[1].port) in message
    assert not made.running()


def test_the_lock_excludes_other_commands(tmp_path):
    order = []
    waiting = threading.Event()

    def second():
        def echo(text):
            assert "another tidefs command" in text
            waiting.set()

        with locked(tmp_path, echo):
            order.append("second")

    with locked(tmp_path, say_nothing):
        thread = threading.Thread(target=second)
        thread.start()
        assert waiting.wait(30)
        order.append("first")
    thread.join()
    assert order == ["first", "second"]


def test_config_of_members(tmp_path):
    made = new(tmp_path)
    meta, chunk = made.file.members[:2]
    values = tomllib.loads(made._config(meta))
    assert values["cluster"] == made.file.cluster
    assert values["replicas"] == 3
    assert values["listen"] == made.addresses(meta)
    values = tomllib.loads(made._config(chunk))
    assert values["metaservers"] == made.addresses(meta)
    assert values["server"] == chunk.server


def test_more_settings_for_all_servers_of_a_role(tmp_path):
    new(tmp_path)
    path = tmp_path / "cluster.toml"
    tables = '[metaserver]\nelection_timeout = "1s"\n[chunkserver]\ncapacity = 7\n'
    path.write_text(path.read_text() + tables)
    found = open_cluster(tmp_path)
    meta, chunk = found.file.members[:2]
    assert tomllib.loads(found._config(meta))["election_timeout"] == "1s"
    assert tomllib.loads(found._config(chunk))["capacity"] == 7
    write(tmp_path, found.file)
    assert open_cluster(tmp_path).file == found.file
    path.write_text(path.read_text().replace("election_timeout", "server"))
    assert "metaserver may not have server" in fails(Exit.FOREIGN, open_cluster, tmp_path)


def test_write_safely_replaces(tmp_path):
    write_safely(tmp_path / "f", "one")
    write_safely(tmp_path / "f", "two")
    assert os.listdir(tmp_path) == ["f"]
    assert (tmp_path / "f").read_text() == "two"


def test_read_of_a_missing_file_names_it(tmp_path):
    assert "cluster.toml" in fails(Exit.MISSING_PREREQUISITE, read, tmp_path)


@pytest.mark.parametrize(
    ("text", "addresses"),
    [
        ("host:1", ["tcp:host:1"]),
        ("a:1,b:2", ["tcp:a:1", "tcp:b:2"]),
        ("[::1]:7", ["tcp:[::1]:7"]),
        ("tcp:a:1,unix:/x", ["tcp:a:1", "unix:/x"]),
        ("unix:/x,a:1", ["unix:/x", "tcp:a:1"]),
    ],
)
def test_sources_that_are_addresses(text, addresses):
    assert parse_source(text) == (None, addresses)


@pytest.mark.parametrize("text", ["tide", "./host:1", "/a/b", "host", "a b", "..", "./a:b"])
def test_sources_that_are_directories(text):
    source = parse_source(text)
    assert str(source.directory) == text.removeprefix("./")
    assert not source.addresses


def test_a_new_cluster_has_no_running_servers(tmp_path):
    assert isinstance(new(tmp_path), Cluster)
    assert open_cluster(tmp_path).running() == {}
