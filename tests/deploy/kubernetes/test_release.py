"""The chart, installed by helm in a real API server, with its containers run as processes."""

import os

import pytest
from tidefs.tests.deploy.kubernetes import image
from tidefs.tests.deploy.kubernetes.control_plane import PROGRAMS, control_plane

pytestmark = [
    pytest.mark.full,
    pytest.mark.mount,
    pytest.mark.requires("root", "networks", programs=PROGRAMS),
]

METASERVERS = ["meta-0", "meta-1", "meta-2"]
SERVERS = [*METASERVERS, "chunk-0", "chunk-1"]
VALUES = ["chunkserver.count=2", "metaserver.config.replicas=2", "storageClass.parameters.mode=nfs"]
CONTENT = os.urandom(300_000)


@pytest.fixture
def installed(tmp_path):
    from tidefs.tests.deploy.kubernetes.release import release  # noqa: PLC0415 (needs grpcio)

    with (
        control_plane(tmp_path / "control") as plane,
        release(plane, image.of_work_tree(), tmp_path, "storage") as made,
    ):
        made.apply(*VALUES)
        yield made


def bootstrap(release):
    """The pods that depend on a metaserver start first, and no name resolves at first."""
    release.start("chunk-0", "admin", "csi-controller", "csi-node", "csi-mounts")
    for name in ("chunk-0", "admin"):
        release.wait_log(name, "waiting: no metaserver has created the Secret tidefs-cluster")
    release.start()
    for name in SERVERS:
        release.wait_log(name, "serving readiness probes")
    assert not any(release.pods[name].is_ready() for name in SERVERS)
    release.wait_ready()
    assert sum("recorded the new cluster" in release.pods[one].log() for one in METASERVERS) == 1
    return release.wait_healthy()["cluster"]


def upgrade(release):
    """Add a chunkserver, and replace the pods of the driver that a mount depends on."""
    before, secret = release.manifests(), release.secret("cluster")
    release.apply(*VALUES, "chunkserver.count=3")
    assert release.secret("cluster") == secret
    assert before.items() < release.manifests().items(), "no pod needs a restart"
    old = release.pods.pop("csi-mounts")
    release.stop("csi-node")
    release.start()
    release.wait_ready()
    old.terminate()
    assert old.wait() == 0


def replace_lost_metaserver(release):
    release.lose_claims("meta-0")
    release.start()
    release.update_dns()
    release.wait_log("meta-0", "serving readiness probes")
    assert not release.pods["meta-0"].is_ready()
    (command,) = (one for one in release.pods["meta-0"].log().split("`") if " replace " in one)
    release.tidefs(*command.replace("SOURCE", "tidefs-meta:7000").split()[1:])
    release.wait_ready("meta-0")


def test_a_release_from_installation_to_reinstallation(installed):
    release = installed
    cluster = bootstrap(release)
    volume = release.provision("pvc-1")
    with release.published(volume) as point, (point / "file").open("wb", buffering=0) as file:
        file.write(CONTENT[:1000])
        upgrade(release)
        assert release.stop(*SERVERS) == [0] * len(SERVERS)
        release.start()
        release.wait_ready()
        file.write(CONTENT[1000:])
        os.fsync(file.fileno())
    replace_lost_metaserver(release)

    secrets = release.secret("cluster"), release.secret("csi-identity")
    release.stop(*release.pods)
    release.helm("uninstall", "tidefs")
    release.apply(*VALUES, "chunkserver.count=3")
    release.start()
    release.wait_ready()
    assert (release.secret("cluster"), release.secret("csi-identity")) == secrets
    with release.published(volume) as point:
        assert (point / "file").read_bytes() == CONTENT
    assert "REPLICA_COUNT_LOW" in str(release.status()["alerts"])
    release.tidefs("cluster", "set", "tidefs-meta:7000", "--replicas=3")
    status = release.wait_healthy()
    assert (status["cluster"], len(status["servers"])) == (cluster, 6)
