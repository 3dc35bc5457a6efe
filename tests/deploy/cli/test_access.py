"""``tidefs access`` on a stopped cluster: effects, messages and refusals."""

import re
import shlex

import pytest
from click.testing import CliRunner
from tidefs.deploy.admin.access.limits import _fixed_ids
from tidefs.deploy.cli.dispatch import tidefs
from tidefs.deploy.local_cluster.cluster import make_directory, open_or_create
from tidefs.deploy.local_cluster.cluster_file import EMBEDDED, read
from tidefs.deploy.terminal.exits import Exit


@pytest.fixture
def directory(tmp_path):
    """The directory of a cluster with TCP ports."""
    directory = make_directory(tmp_path / "cluster")
    open_or_create(directory, EMBEDDED._replace(tcp=True))
    return directory


def run(*words, code=Exit.OK, group="access"):
    """The output of ``tidefs access``, or of another group of commands."""
    done = CliRunner().invoke(tidefs, [group, *map(str, words)])
    assert done.exit_code == code, done.output
    return done.output


@pytest.mark.full
def test_a_machine_is_enrolled_for_a_limited_time_and_removed(directory):
    said = run("add", directory, "colleague", "--trusted")
    assert "@127.0.0.1:" in said
    assert "only this machine can reach" in said
    run("remove", directory, "colleague")
    assert "--address HOST" in run("enable", directory)
    said = run("enable", directory, "--address", "127.0.0.5")
    assert f"tidefs access add {directory} NAME" in said
    assert run("enable", directory) == said
    file = read(directory)
    assert (file.version, file.secured, file.address) == (5, True, "127.0.0.5")
    assert not (directory / "access" / "authority.key").stat().st_mode & 0o077

    assert "no other machine" in run("list", directory)
    said = run("add", directory, "laptop", "--trusted", "--for", "30d")
    port = file.members[0].port
    assert re.search(rf"tidefs mount [a-z2-7]{{40}}@127\.0\.0\.5:{port} MOUNTPOINT", said)
    run("add", directory, "office", "--trusted")
    assert "the token is valid for 7 days" in said
    unused = r"laptop +has not used its token, which expires 20[-\d :]+; until 20[-\d :]+"
    assert re.search(f"{unused}trusted: everything", run("list", directory))
    assert "until it is removed" in run("list", directory)
    assert "1 machine has no access any more" in run("remove", directory, "laptop")
    said = run("remove", directory, "laptop", code=Exit.FAILURE)
    assert "laptop: no such machine; there are: office" in said


@pytest.mark.full
@pytest.mark.parametrize(
    ("words", "code", "said"),
    [
        (["../x", "--trusted"], Exit.CONFIG, "letters, digits"),
        (["laptop"], Exit.USAGE, "say which kind of machine laptop is"),
        (["laptop", "--for", "30d"], Exit.USAGE, "say which kind of machine laptop is"),
        (["laptop", "--path", "/"], Exit.USAGE, "say which kind of machine laptop is"),
        (["laptop", "--shared", "--trusted"], Exit.USAGE, "only one of"),
        (["laptop", "--for", "soon"], Exit.USAGE, "such as 12h or 30d"),
        (["laptop", "--for", "0d"], Exit.USAGE, "such as 12h or 30d"),
    ],
)
def test_invalid_arguments_are_refused_with_a_message(directory, words, code, said):
    assert said in run("add", directory, *words, code=code)
    assert "no other machine" in run("list", directory)


def test_a_cluster_without_ports_enrols_machines_once_it_has_an_address(tmp_path):
    directory = make_directory(tmp_path / "cluster")
    open_or_create(directory, EMBEDDED)
    run("enable", directory)
    assert "has no ports" in run("add", directory, "laptop", "--trusted", code=Exit.FAILURE)
    assert "no other machine" in run("list", directory)
    run("enable", directory, "--address", "127.0.0.5")
    assert all(member.port for member in read(directory).members)
    assert "@127.0.0.5:" in run("add", directory, "laptop", "--trusted")


def test_a_directory_without_a_cluster_is_refused(tmp_path):
    assert "there is no cluster" in run("list", tmp_path, code=Exit.FOREIGN)


def test_a_user_without_an_account_is_given_by_number(directory):
    run("enable", directory, "--address", "127.0.0.1")
    assert "only group is 1234567" in run("add", directory, "laptop", "--user", "1234567")
    assert "as user 1234567" in run("list", directory)
    assert _fixed_ids("1234567:9,7") == (1234567, [7, 9])
    assert _fixed_ids("0") == _fixed_ids("root")
    for wrong in ("4294967295", "-1", "5:", "5:4294967295", "no-such-user", ""):
        run("add", directory, "laptop", "--user", wrong, code=Exit.USAGE)


def test_removing_a_user_with_machines_asks_first(directory):
    run("enable", directory, "--address", "127.0.0.1")
    run("add", directory, "anna", group="user")
    run("add", directory, "laptop", "--user", "anna")
    run("add", directory, "desk", "--shared")
    said = run("remove", directory, "anna", group="user", code=Exit.USAGE)
    assert "cannot send unsent work: laptop." in said
    assert "personal: as anna" in run("list", directory)
    run("remove", directory, "anna", "--yes", group="user")
    assert [line.split()[0] for line in run("list", directory).splitlines()] == ["desk"]


def test_removed_limits_are_named_with_the_command_that_restores_them(directory):
    run("enable", directory, "--address", "127.0.0.1")
    limits = ["--volume", "root", "--user", "2002:7,9", "--read-only", "--for", "48h"]
    assert "warning" not in run("add", directory, "laptop", *limits)
    said = run("add", directory, "laptop", "--trusted")
    assert f"were removed: {' '.join(limits)}; the new token grants unlimited access" in said
    restoring = shlex.split(re.search(r"replace the new token:  tidefs access (.*)", said)[1])
    assert restoring == ["add", str(directory), "laptop", *limits]
    assert "warning" not in run(*restoring)
    said = run("add", directory, "laptop", *limits[:2], "--user", "2002:7", "--for", "90d")
    assert "were removed: --read-only\n" in said
    said = run("add", directory, "laptop", "--path", "/", "--user", "2002:7", "--for", "90d")
    assert "were removed: --volume root\n" in said
