"""Mistyped sources create nothing, and mistakes in a set-up are reported with their remedy."""

import errno
import os
import socket
from pathlib import Path

import pytest
from click.testing import CliRunner
from tidefs.chunkserver.config import ChunkserverConfig
from tidefs.deploy.admin.access.joining import split_token
from tidefs.deploy.admin.leader.sources import parse_directory, parse_source
from tidefs.deploy.cli.commands import mount_helper
from tidefs.deploy.cli.dispatch import tidefs
from tidefs.deploy.local_cluster.cluster import make_directory, open_or_create
from tidefs.deploy.local_cluster.cluster_file import EMBEDDED
from tidefs.deploy.machine import probes
from tidefs.deploy.terminal.exits import Exit
from tidefs.fs.errors import TideError
from tidefs.fs.process.config import parse

TOKEN = "abcdefghijklmnopqrstuvwxyz234567abcdefgh"
MISTYPED = [
    "127.0.0.1",
    "127.0.0.1 7000",
    "127.0.0.1.7000",
    "127.0.0.1;7000",
    "127.0.0.1:",
    "localhost",
    "files.example.com",
    "nas.local",
    "host:/",
    "host:/export",
    "host:70o0",
    "host: 7000",
    "a:1,",
    "a:1,b",
    "a,b",
    "a:1 b:2",
    "[::1]",
    "::1",
    "tidefs://host:7000",
    "ann@host",
    TOKEN,
    f"{TOKEN[:30]}\n{TOKEN[30:]}",
    f"{TOKEN}@",
    f"{TOKEN}@127.0.0.1",
    " tide",
    "tide\r",
    f"{TOKEN[:9]}@127.0.0.1:1",
    f"{TOKEN[:9]}0{TOKEN[10:]}@127.0.0.1:1",
    "\u200btide",
    " ",
]


def run(*words, command=tidefs):
    return CliRunner().invoke(command, [str(word) for word in words])


@pytest.fixture
def here(stage, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "mnt").mkdir()
    return tmp_path


def test_a_token_whose_machines_are_gone_is_answered_with_the_remedy(here):
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        source = f"{TOKEN}@127.0.0.1:{closed.getsockname()[1]}"
        done = run("join", source, "new")
    assert done.exit_code == Exit.UNREACHABLE, done.output
    assert "`tidefs invite` on another machine" in done.output


@pytest.mark.parametrize("text", MISTYPED)
def test_no_command_creates_a_file_system_for_a_mistyped_source(here, text):
    for done in (
        run("mount", text, "mnt"),
        run("up", text),
        run("status", text),
        run("join", text, "new"),
        run("join", f"{TOKEN}@127.0.0.1:1", text),
        run(text, "mnt", command=mount_helper.mount),
    ):
        assert done.exit_code == Exit.USAGE, done.output
    assert os.listdir(here) == ["mnt"]


def test_up_creates_no_cluster_for_a_valid_address(here):
    assert "./" in run("up", "127.0.0.1:7000").output
    assert os.listdir(here) == ["mnt"]


def test_whitespace_in_addresses_and_tokens_is_ignored():
    assert parse_source(" a:1, b:2\n").addresses == ["tcp:a:1", "tcp:b:2"]
    assert parse_source(" unix:/a b").addresses == ["unix:/a b"]
    token, rest = split_token(f" {TOKEN[:30]}\r\n  {TOKEN[30:]}@a:1,\n b:2 ")
    assert (str(token), rest) == (TOKEN, "a:1,b:2")


@pytest.mark.parametrize(
    "text", ["tide", "my files", "tide.data", "v1.2", "./10.0.0.1", "/srv/a:1", "x/a@b", "../a,b"]
)
def test_ordinary_and_explicit_paths_are_directories(text):
    assert parse_source(text).directory == parse_directory(text) == Path(text)


def test_an_existing_cluster_keeps_its_odd_name(here):
    open_or_create(make_directory(here / "10.0.0.1"), EMBEDDED)
    assert parse_source("10.0.0.1").directory == parse_directory("10.0.0.1") == Path("10.0.0.1")


def test_a_tilde_in_a_configuration_is_the_home_directory(here, monkeypatch):
    def data(path):
        text = f'cluster = "c"\nserver = 1\ndata = "{path}"\nlisten = []\nmetaservers = []'
        return parse(text, "chunk.toml", ChunkserverConfig).data

    monkeypatch.setenv("HOME", "/home/ann")
    assert data("~/chunks") == "/home/ann/chunks"
    with pytest.raises(TideError, match=r"chunk\.toml: the key 'data'.*absolute path"):
        data("~no-such-user/chunks")
    (here / "~" / "chunks").mkdir(parents=True)
    assert data("~/chunks") == "~/chunks", "release 0.2 has stored its chunks there"


def test_an_error_in_the_settings_names_cluster_toml(embedded):
    open_or_create(make_directory(embedded.directory), EMBEDDED)
    with (embedded.directory / "cluster.toml").open("a") as file:
        file.write('\n[metaserver]\nelection_timeout = "soon"\n')
    done = run("up", embedded.directory)
    assert done.exit_code == Exit.CONFIG
    assert f"{embedded.directory}/cluster.toml: the key 'election_timeout'" in done.output
    assert "config.toml" not in done.output


@pytest.mark.parametrize(("number", "remedy"), [(errno.EACCES, "chmod"), (errno.EPERM, "--device")])
def test_a_fuse_device_that_cannot_be_opened_has_a_remedy(monkeypatch, number, remedy):
    def refuse(path, flags):
        raise OSError(number, os.strerror(number), path)

    with monkeypatch.context() as patch:
        patch.setattr(probes, "FUSE_DEVICE", os.devnull)
        patch.setattr(os, "open", refuse)
        obstacle = probes.fuse()
    assert remedy in obstacle.remedy
