"""Identities for servers with configuration files, and the errors for an invalid identity."""

import re
import subprocess

import pytest
from tidefs.deploy.local_cluster.tcp_ports import free_ports
from tidefs.deploy.terminal.exits import Exit
from tidefs.fs.tls.certificates import new_authority
from tidefs.tests.live_cluster import TIDEFS, call
from tidefs.tests.mount.laptop import Laptop


@pytest.fixture
def processes():
    """Server processes, which are stopped after the mounts."""
    running = []
    yield running
    for process in running:
        process.terminate()
        process.wait()


@pytest.fixture
def source(processes, stage, monkeypatch, wait_until):
    """The address of a cluster with configuration files."""
    monkeypatch.setenv("XDG_CONFIG_HOME", str(stage))
    first, second = (f"tcp:127.0.0.1:{port}" for port in free_ports(2))
    texts = {
        "metaserver": f'server = 1\nlisten = ["{first}"]\nreplicas = 1\n',
        "chunkserver": f'server = 2\nlisten = ["{second}"]\nmetaservers = ["{first}"]\n',
    }
    files = {role: stage / f"{role}.toml" for role in texts}
    for role, file in files.items():
        file.write_text(f'cluster = "sea"\nhost = "one"\ndata = "{stage / role}"\n{texts[role]}')
    said = call("access", "issue", stage / "secrets", *files.values()).stdout
    assert not (stage / "secrets" / "chunkserver-2" / "authority.key").exists()
    call("metaserver", "--config", files["metaserver"], "--format")
    for (role, file), line in zip(files.items(), said.splitlines(), strict=False):
        file.write_text(f'identity = "{line.split()[-1]}"\n{file.read_text()}')
        processes.append(subprocess.Popen([*TIDEFS, role, "--config", file]))
    wait_until(lambda: call("status", first, check=False).returncode == Exit.OK)
    return first.removeprefix("tcp:")


@pytest.mark.mount
def test_a_laptop_is_enrolled_while_a_metaserver_is_down(source, stage):
    assert "enrolled machines" in call("status", source).stdout
    token = re.search(r"(\w+)@", call("access", "add", source, "laptop", "--trusted").stdout)[1]
    laptop, (down,) = Laptop(stage, "laptop"), free_ports(1)
    laptop.mount(None, f"{token}@127.0.0.1:{down},{source}")
    (laptop.point / "file").write_text("bytes" * 100_000)
    call("umount", laptop.point)
    laptop.mount(None, source)
    assert (laptop.point / "file").read_text() == "bytes" * 100_000
    assert "laptop  has access" in call("access", "list", source).stdout


def test_an_invalid_identity_is_reported_with_its_remedy(source, stage):
    own = stage / "tidefs" / "identities" / "sea"
    foreign = new_authority("sea").certificate

    def forget_addresses(file):
        file.write_text("tcp:other:1")
        assert call("status", source).returncode == Exit.OK, "the members are remembered, too"
        (own / "members").unlink()

    for name, spoil, words in [
        ("key.pem", lambda file: file.chmod(0o644), "chmod 600"),
        ("key.pem", lambda file: file.unlink(), "new identity"),
        ("certificate.pem", lambda file: file.write_text("torn"), "new identity"),
        ("authority.pem", lambda file: file.write_bytes(b"\xff"), "new identity"),
        ("authority.pem", lambda file: file.write_text(""), "new identity"),
        (
            "authority.pem",
            lambda file: file.write_bytes(foreign),
            "does not belong to this cluster",
        ),
        ("addresses", forget_addresses, "must use the same server address"),
    ]:
        good = (own / name).read_bytes()
        spoil(own / name)
        done = call("status", source, check=False)
        assert done.returncode != Exit.OK, words
        assert words in done.stdout + done.stderr
        assert "Traceback" not in done.stderr
        (own / name).write_bytes(good)
        (own / name).chmod(0o600)


def test_an_unusable_address_is_refused_before_anything_is_created(stage):
    done = call("up", stage / "cluster", "--address", "0.0.0.0", check=False)
    assert done.returncode == Exit.USAGE
    assert not (stage / "cluster").exists()
