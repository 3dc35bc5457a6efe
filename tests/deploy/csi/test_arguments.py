"""The status code for each bad argument. No cluster runs, so a valid call is UNAVAILABLE."""

import subprocess
import sys

import pytest
from click.testing import CliRunner
from tidefs import __version__
from tidefs.deploy.cli.dispatch import tidefs
from tidefs.deploy.kubernetes.csi.settings import Role
from tidefs.deploy.terminal.exits import Exit
from tidefs.tests.deploy.csi.calls import capability, from_snapshot, in_process, sockets, status

BAD_CAPABILITIES = [
    {},
    {"mount": {}},
    {"access_mode": {"mode": "SINGLE_NODE_WRITER"}},
    {"block": {}, "access_mode": {"mode": "SINGLE_NODE_WRITER"}},
    capability(99),
    capability(fs_type="ext4"),
    capability(volume_mount_group="5"),
    *(
        capability(mount_flags=[flag])
        for flag in (
            "volume=root",
            "noatime,volume=root",
            " snapshot=/@monday",
            "on_conflict=/bin/true",
            "disk_cache=/cache",
            "disk_cache_size=1GiB",
            "access_log=/log",
            "cache_dir=/cache",
            "metrics=9000",
            "driver=pyfuse3",
            "allow_self",
            "remount",
            "nonsense",
            "mode=nonsense",
            "ro,rw",
            "context=a\0",
        )
    ),
]
BAD_RANGES = [{"required_bytes": -1}, {"limit_bytes": -1}, {"required_bytes": 2, "limit_bytes": 1}]
BAD_PATHS = ["", "relative", "/", "//.", "/a/../b", "/a\0"]
BAD_PARAMETERS = [
    {"replica": "2"},
    *({"mode": value} for value in ("", "fast", "NFS")),
    *({"replicas": value} for value in ("", "0", "-1", "two", "1.5", "1000", "²")),
    *({"permissions": value} for value in ("", "rwx", "0888", "77777", "7")),
]
BAD_FIELDS = {
    "CreateVolume": {
        "name": ["a", "", "a\0", "a\x1b"],
        "volume_capabilities": [
            [capability()],
            [],
            *([capability(), one] for one in BAD_CAPABILITIES),
        ],
        "capacity_range": [None, *BAD_RANGES],
        "parameters": [{"csi.storage.k8s.io/pvc/name": "a"}, *BAD_PARAMETERS],
        "mutable_parameters": [None, {"mode": "nfs"}],
        "accessibility_requirements": [None, {"requisite": [{"segments": {"zone": "a"}}]}],
        "volume_content_source": [None, {}, from_snapshot(""), {"volume": {"volume_id": "a"}}],
    },
    "DeleteVolume": {"volume_id": ["a", ""]},
    "ControllerExpandVolume": {
        "volume_id": ["a", ""],
        "capacity_range": [{"required_bytes": 1}, None, {}, *BAD_RANGES],
        "volume_capability": [None, *BAD_CAPABILITIES],
    },
    "ValidateVolumeCapabilities": {
        "volume_id": ["a", ""],
        "volume_capabilities": [[capability()], [], [{}], [{"mount": {}}]],
    },
    "ListVolumes": {"max_entries": [0, -1]},
    "CreateSnapshot": {
        "name": ["a", "", "a\x7f"],
        "source_volume_id": ["a", ""],
        "parameters": [{"csi.storage.k8s.io/volumesnapshot/name": "a"}, {"mode": "nfs"}],
    },
    "DeleteSnapshot": {"snapshot_id": ["a@b", ""]},
    "ListSnapshots": {"max_entries": [0, -1]},
    "NodePublishVolume": {
        "volume_id": ["a", ""],
        "target_path": ["{directory}/target", *BAD_PATHS],
        "volume_capability": [capability(), None, *BAD_CAPABILITIES],
        "volume_context": [{"storage.kubernetes.io/csiProvisionerIdentity": "1"}, {"mode": "nfs"}],
    },
    "NodeUnpublishVolume": {
        "volume_id": ["a", ""],
        "target_path": ["{directory}/target", *BAD_PATHS],
    },
    "NodeGetVolumeStats": {"volume_id": ["a", ""], "volume_path": ["{directory}/target", ""]},
}
"""For each field of each call: a valid value, then the invalid values."""
WITHOUT_CLUSTER = {"NodeUnpublishVolume": "OK", "NodeGetVolumeStats": "NOT_FOUND"}


@pytest.fixture(scope="module")
def csi():
    with sockets() as directory, in_process(f"unix:{directory}/none", directory) as caller:
        yield caller


@pytest.mark.parametrize("method", BAD_FIELDS)
def test_each_bad_field_is_an_invalid_argument(csi, method, tmp_path):
    valid = {
        field: value.format(directory=tmp_path) if isinstance(value, str) else value
        for field, (value, *_) in BAD_FIELDS[method].items()
    }
    assert status(csi.call, method, **valid) == WITHOUT_CLUSTER.get(method, "UNAVAILABLE")
    for field, (_, *values) in BAD_FIELDS[method].items():
        for value in values:
            found = status(csi.call, method, **{**valid, field: value})
            assert found == "INVALID_ARGUMENT", (field, value)
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("method", ["ListVolumes", "ListSnapshots"])
def test_an_invalid_token_aborts_a_list(csi, method):
    assert status(csi.call, method, starting_token="7") == "ABORTED"


def test_a_long_bad_value_does_not_hide_the_status(csi):
    assert status(csi.create, "a", parameters={"𝄞" * 50_000: ""}) == "INVALID_ARGUMENT"


@pytest.mark.parametrize("path", ["some/path", "/", "/a\0"])
def test_a_path_without_the_volume_has_no_statistics(csi, path):
    assert status(csi.stats, "a", path) == "NOT_FOUND"


def test_the_driver_describes_itself_without_a_cluster(csi):
    info = csi.call("GetPluginInfo")
    assert (info.name, info.vendor_version) == ("csi.tidefs.io", __version__)
    assert csi.call("Probe").ready.value
    assert csi.call("NodeGetInfo").node_id == "node-1"
    for method in ("GetPluginCapabilities", "ControllerGetCapabilities", "NodeGetCapabilities"):
        assert csi.call(method).capabilities
    for method in ("ControllerPublishVolume", "NodeStageVolume", "NodeExpandVolume", "GetCapacity"):
        assert status(csi.call, method) == "UNIMPLEMENTED"


def test_each_role_serves_only_its_calls(tmp_path):
    with sockets() as directory:
        with in_process(f"unix:{directory}/none", tmp_path, role=Role.CONTROLLER) as controller:
            assert status(controller.unpublish, "a", tmp_path / "a") == "UNIMPLEMENTED"
        with in_process("", tmp_path, role=Role.NODE, mount_service=directory) as node:
            assert status(node.delete, "a") == "UNIMPLEMENTED"
            assert status(node.unpublish, "a", tmp_path / "a") == "UNAVAILABLE"


def test_secrets_and_mount_flags_are_not_logged(csi, caplog):
    fields = {"volume_capabilities": [capability(mount_flags=["context=hidden"])]}
    status(csi.create, "shown", secrets={"key": "hidden"}, **fields)
    assert "shown" in caplog.text
    assert "hidden" not in caplog.text


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ("", "needs a SOURCE"),
        ("--role node --endpoint /a.sock", "needs a SOURCE"),
        ("./a", "give --endpoint"),
        ("./a --endpoint tcp://127.0.0.1:1", "give --endpoint"),
        ("./a --endpoint unix:a.sock", "give --endpoint"),
        ("./a --role mounts", "needs --mount-service"),
        ("./a --role controller --node-id a", "has no --node-id"),
        ("./a --ready-file a", "has no --ready-file"),
        ("./a --driver-name ../a", "--driver-name"),
        ("./a --node-id=", "--node-id"),
        ("./a --cache-dir /a,b", "--cache-dir"),
        ("./a --role mounts --mount-service a --stop-timeout soon", "--stop-timeout"),
    ],
)
def test_a_bad_command_line(words, message, monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    done = CliRunner().invoke(tidefs, ["csi", *words.split()], env={"CSI_ENDPOINT": None})
    assert (done.exit_code, message in done.output) == (Exit.USAGE, True), done.output


def test_a_mount_service_does_not_start_with_an_unusable_runtime_directory(monkeypatch, tmp_path):
    tmp_path.chmod(0o1777)
    monkeypatch.setattr("tidefs.client.mount.status_file.runtime_path", lambda: tmp_path)
    monkeypatch.setattr("tidefs.deploy.machine.probes.fuse_prerequisites", lambda: None)
    monkeypatch.setattr("tidefs.deploy.cli.commands.csi.set_up", lambda level: None)
    monkeypatch.setattr("tidefs.deploy.cli.commands.csi.supervise", lambda *_: 0)
    words = ["csi", "./a", "--role=mounts", f"--mount-service={tmp_path}/csi"]
    done = CliRunner().invoke(tidefs, words)
    assert done.exit_code
    assert "may write to: remove it" in done.output
    assert list(tmp_path.iterdir()) == []


def test_an_unusable_endpoint_is_left_alone(csi):
    file = csi.socket.with_name("file")
    file.write_text("precious")
    for path, code in (
        (csi.socket, Exit.BUSY),
        (file, Exit.CONFIG),
        (file.with_name("missing") / "a.sock", Exit.CONFIG),
        (file.with_name("a" * 120), Exit.USAGE),
    ):
        words = [
            "csi",
            "--role=node",
            f"--mount-service={file.parent}",
            f"--endpoint=unix://{path}",
        ]
        done = CliRunner().invoke(tidefs, words)
        assert (done.exit_code, str(path) in done.output) == (code, True), done.output
    assert file.read_text() == "precious"
    assert csi.answers()


def test_the_command_names_the_missing_extra(tmp_path):
    program = "import sys; sys.modules['grpc'] = None; from tidefs.deploy.cli import main; main()"
    words = [sys.executable, "-c", program, "csi", tmp_path, "--endpoint", tmp_path / "a.sock"]
    done = subprocess.run(words, capture_output=True, text=True, check=False)
    assert done.returncode == Exit.MISSING_PREREQUISITE
    assert "pip install 'tidefs[csi]'" in done.stderr
