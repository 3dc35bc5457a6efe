"""The command line: each mistake gives a one-line error and an exit code, and creates nothing."""

import errno
import json
import os
import re
import socketserver
import subprocess
import sys
import threading

import click
import pytest
from click.testing import CliRunner
from tidefs import __version__
from tidefs.deploy.cli.dispatch import COMMANDS, tidefs
from tidefs.deploy.local_cluster.cluster import Cluster
from tidefs.deploy.machine import probes
from tidefs.deploy.terminal.exits import MEANINGS, Exit, failure_of
from tidefs.fs import local_paths
from tidefs.fs.errors import Code, TideError
from tidefs.tests.capabilities import require
from tidefs.tests.tidy.packages import ROOT


def run(*arguments):
    """Run a command; the output of the result includes standard error."""
    return CliRunner().invoke(tidefs, [str(argument) for argument in arguments])


def refused(exit_code, *arguments):
    """Return the one-line error of a command that must fail with ``exit_code``."""
    result = run(*arguments)
    assert result.exit_code == exit_code, result.output
    lines = [line for line in result.output.splitlines() if line]
    assert len(lines) == 1, "one sentence"
    return lines[0]


def test_help_lists_commands_and_exit_codes():
    result = run("--help")
    assert result.exit_code == 0
    for name in COMMANDS:
        assert name in result.output
    for code, meaning in MEANINGS.items():
        assert str(code.value) in result.output
        assert meaning in result.output


def test_help_has_short_sections_and_begins_with_the_three_main_uses():
    sections = [
        (block.partition(":")[0], names)
        for block in run("--help").output.partition("Options:")[2].split("\n\n")
        if (names := re.findall(r"^  ([a-z][a-z-]+)  ", block, re.MULTILINE))
    ]
    assert sections[0] == ("Main uses", ["mount", "semantics", "stress", "crash-test"])
    assert [name for _, names in sections for name in names] == list(COMMANDS)
    assert max(len(names) for _, names in sections) <= 10


HELP_AND_LOOK = """
import sys
import tidefs.deploy.cli.dispatch as cli
try:
    cli.tidefs(["--help"])
except SystemExit:
    heavy = {"trio", "msgpack", "lmdb", "pyfuse3"} & set(sys.modules)
    assert not heavy, heavy
"""


def test_help_imports_no_role():
    subprocess.run([sys.executable, "-c", HELP_AND_LOOK], check=True, capture_output=True)


@pytest.mark.parametrize("name", COMMANDS)
def test_every_command_has_its_help(name):
    result = run(name, "--help")
    assert result.exit_code == 0, result.output
    assert result.output.startswith(f"Usage: tidefs {name}")


def test_version():
    assert run("--version").output == f"tidefs {__version__}\n"


@pytest.mark.parametrize(
    "arguments",
    [
        ["frobnicate"],
        ["--frobnicate"],
        ["up"],
        ["up", "x", "y"],
        ["up", "x", "--frobnicate"],
        ["up", "x", "--chunkservers", "many"],
        ["down"],
        ["status"],
        ["mount"],
        ["mount", "x"],
        ["mount", "x", "y", "--mode", "telepathic"],
        ["umount"],
        ["metaserver"],
        ["chunkserver"],
    ],
)
def test_invalid_arguments_are_usage_errors(arguments, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    result = run(*arguments)
    assert result.exit_code == Exit.USAGE, result.output
    assert "Traceback" not in result.output
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize(
    ("options", "words"),
    [
        (["--metaservers", "0"], "between 1 and 9"),
        (["--metaservers", "-1"], "between 1 and 9"),
        (["--metaservers", "2"], "survive no more failures than 1"),
        (["--metaservers", "4"], "use 3 or 5"),
        (["--metaservers", "11"], "between 1 and 9"),
        (["--chunkservers", "0"], "between 1 and"),
        (["--chunkservers", "1000"], "between 1 and"),
        (["--replicas", "0"], "between 1 and"),
        (["--replicas", "10", "--chunkservers", "10"], "between 1 and"),
        (["--chunkservers", "2", "--replicas", "3"], "give --chunkservers 3"),
    ],
)
def test_impossible_counts(options, words, tmp_path):
    assert words in refused(Exit.USAGE, "up", tmp_path / "new", *options)
    assert not (tmp_path / "new").exists()


@pytest.mark.parametrize("command", ["up", "down", "status"])
def test_a_foreign_directory_is_left_alone(command, tmp_path):
    (tmp_path / "thesis.tex").write_text("all of it")
    sentence = refused(Exit.FOREIGN, command, tmp_path)
    assert str(tmp_path) in sentence
    assert "thesis.tex" in sentence
    assert os.listdir(tmp_path) == ["thesis.tex"]


def test_a_file_is_refused_as_a_cluster_directory(tmp_path):
    path = tmp_path / "file"
    path.write_text("")
    assert "is not a directory" in refused(Exit.FOREIGN, "up", path)
    assert "name the cluster directory" in refused(Exit.FOREIGN, "locks", path)


@pytest.mark.full
def test_a_wrong_address_has_a_remedy(tmp_path):
    assert "check the address" in refused(Exit.UNREACHABLE, "locks", f"unix:{tmp_path}/none")


def test_the_parent_directory_must_exist(tmp_path):
    sentence = refused(Exit.FOREIGN, "up", tmp_path / "a" / "b")
    assert "its parent directory does not exist" in sentence


@pytest.mark.parametrize("command", ["down", "status"])
def test_a_missing_cluster_is_reported(command, tmp_path):
    sentence = refused(Exit.FOREIGN, command, tmp_path / "none")
    assert "there is no cluster" in sentence
    assert "tidefs up" in sentence


@pytest.fixture
def nobody(tmp_path):
    """Run as a user who cannot access ``tmp_path``."""
    tmp_path.chmod(0)
    if is_root := os.geteuid() == 0:
        require("users")
        os.seteuid(65534)
    yield
    if is_root:
        os.seteuid(0)
    tmp_path.chmod(0o700)


@pytest.mark.usefixtures("nobody")
@pytest.mark.parametrize("command", ["up", "down", "status"])
def test_an_unreadable_directory(command, tmp_path):
    assert "Permission denied" in refused(Exit.MISSING_PREREQUISITE, command, tmp_path)


def test_a_name_that_is_too_long_for_the_system(tmp_path):
    assert "File name too long" in refused(Exit.MISSING_PREREQUISITE, "up", tmp_path / ("x" * 300))


@pytest.mark.parametrize(
    ("source", "words"),
    [
        ("", "SOURCE is empty"),
        ("127.0.0.1:0", "1 to 65535"),
        ("127.0.0.1:70000", "1 to 65535"),
        ("tcp:nowhere", "is not an address"),
        ("unix:relative", "begins with /"),
        ("127.0.0.1:1,tcp:x", None),
    ],
)
def test_bad_sources(source, words, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    result = run("status", source)
    assert result.exit_code in (Exit.USAGE, Exit.FOREIGN)
    assert words is None or words in result.output


def test_status_of_an_unreachable_address():
    result = run("status", "127.0.0.1:1")
    assert result.exit_code == Exit.UNREACHABLE
    assert "Connection refused" in result.output


def test_status_of_an_unreachable_address_as_json():
    result = run("status", "127.0.0.1:1", "--json")
    assert result.exit_code == Exit.UNREACHABLE
    report = json.loads(result.output)
    assert report["reachable"] is False
    assert report["healthy"] is False
    assert "Connection refused" in report["problems"][0]


def test_lower_layer_errors_have_an_exit_code():
    assert failure_of(TideError(Code.BAD_CONFIG, "x")).exit_code == Exit.CONFIG
    assert failure_of(TideError(Code.INTERNAL, "x")).exit_code == Exit.FAILURE


def test_a_lower_layer_error_becomes_a_one_line_message(tmp_path, monkeypatch):
    def start(self, say):
        raise TideError(Code.NO_SPACE, "/data/log")

    monkeypatch.setattr(Cluster, "start", start)
    sentence = refused(Exit.MISSING_PREREQUISITE, "up", tmp_path / "new")
    assert sentence == "tidefs: /data/log: no space left"


def test_an_interrupt_has_its_exit_code(tmp_path, monkeypatch):
    def start(self, say):
        raise KeyboardInterrupt

    monkeypatch.setattr(Cluster, "start", start)
    assert refused(Exit.INTERRUPTED, "up", tmp_path / "new") == "tidefs: interrupted"


def test_the_documentation_names_the_exit_codes():
    page = (ROOT / "docs" / "reference" / "exit-codes.md").read_text()
    for code, meaning in MEANINGS.items():
        assert f"| {code.value} | {meaning} |" in page


@pytest.mark.parametrize("role", ["metaserver", "chunkserver"])
class TestOneServer:
    """A server's configuration."""

    def test_missing_file(self, role, tmp_path):
        sentence = refused(Exit.CONFIG, role, "--config", tmp_path / "none.toml")
        assert "none.toml" in sentence

    def test_not_toml(self, role, tmp_path):
        path = tmp_path / "bad.toml"
        path.write_text("cluster = = 1")
        assert str(path) in refused(Exit.CONFIG, role, "--config", path)

    def test_wrong_key(self, role, tmp_path):
        path = tmp_path / "bad.toml"
        path.write_text('clutser = "x"\n')
        assert "clutser" in refused(Exit.CONFIG, role, "--config", path)

    def test_wrong_type(self, role, tmp_path):
        path = tmp_path / "bad.toml"
        path.write_text("cluster = 7\n")
        assert "cluster" in refused(Exit.CONFIG, role, "--config", path)


def test_a_machine_without_fuse(tmp_path, monkeypatch):
    monkeypatch.setattr(probes, "FUSE_DEVICE", str(tmp_path / "fuse"))
    (tmp_path / "mnt").mkdir()
    sentence = refused(Exit.MISSING_PREREQUISITE, "mount", tmp_path / "tide", tmp_path / "mnt")
    assert "modprobe fuse" in sentence
    assert "--device /dev/fuse" in sentence
    assert not (tmp_path / "tide").exists()


def test_commands_are_click_commands():
    for name in COMMANDS:
        command = tidefs.get_command(click.Context(tidefs), name)
        assert isinstance(command, click.Command)


@pytest.mark.parametrize(
    ("given", "meant"),
    [
        ("unmount", "'umount' or 'mount'"),
        ("stauts", "'stats' or 'status'"),
        ("snapshots", "'snapshot'"),
    ],
)
def test_a_mistyped_command_gets_a_suggestion(given, meant):
    result = run(given)
    assert result.exit_code == Exit.USAGE
    assert f"Did you mean {meant}?" in result.output


def test_an_unreadable_cluster_file_has_a_remedy(tmp_path):
    (tmp_path / "cluster.toml").mkdir()
    said = refused(Exit.MISSING_PREREQUISITE, "status", tmp_path)
    assert "cluster.toml: Is a directory; check its disk, or restore" in said


def test_the_port_of_another_program_has_a_remedy():
    class Other(socketserver.StreamRequestHandler):
        def handle(self):
            self.wfile.write(b"HTTP/1.1 400 Bad Request\r\n\r\n")
            self.rfile.read()

    with socketserver.TCPServer(("127.0.0.1", 0), Other) as server:
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        try:
            said = refused(Exit.FAILURE, "locks", f"127.0.0.1:{server.server_address[1]}")
        finally:
            server.shutdown()
    assert "check the address" in said


@pytest.mark.ci
def test_a_path_that_cannot_be_examined_is_named(tmp_path, monkeypatch):
    def denied(path, **_):
        raise PermissionError(errno.EACCES, "Permission denied", str(path))

    monkeypatch.setattr(local_paths, "is_directory", denied)  # root may examine every path
    words = "semantics", tmp_path / "tide", "--report", tmp_path / "closed/page.html"
    assert ": Permission denied; check" in refused(Exit.MISSING_PREREQUISITE, *words)


def test_a_missing_package_is_named_with_the_remedy():
    """A clone that was updated, but not installed again, lacks the new dependencies."""
    script = "import sys; sys.modules['psutil'] = None; from tidefs.deploy.cli import main; main()"
    done = subprocess.run(
        [sys.executable, "-c", script, "stress"], capture_output=True, text=True, check=False
    )
    assert done.returncode == Exit.MISSING_PREREQUISITE
    assert "psutil" in done.stderr
    assert "run `pip install -e .`" in done.stderr
    assert "Traceback" not in done.stderr
