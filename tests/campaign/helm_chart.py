"""Checks the Helm chart with a real kube-apiserver: ``helm_chart.py DIRECTORY``, as root.

DIRECTORY has helm, kubectl, kube-apiserver and etcd. Everything runs in network namespaces that the
script creates. The part `variants` validates the chart; `operations` runs its containers as
processes through the procedures of docs/recipes/kubernetes.md.
"""

import argparse
import os
import tempfile
from pathlib import Path

import yaml
from tidefs.tests.campaign.steps import say
from tidefs.tests.deploy.kubernetes import image
from tidefs.tests.deploy.kubernetes.control_plane import CHART, IMAGE, control_plane
from tidefs.tests.deploy.kubernetes.release import SOURCE, release

EXISTING = (
    "existingCluster.metaservers={alpha:7000,beta:7000},existingCluster.identitySecret=identity"
)
VARIANTS = {
    "default": [],
    "servers": ["csi.enabled=false"],
    "driver": [EXISTING],
    "no-class": [EXISTING, "storageClass.create=false"],
    "paused": ["metaserver.paused=true"],
    "snapshots": ["snapshots.enabled=true"],
    "options": [
        "metaserver.count=5,metaserver.metrics=true,metaserver.antiAffinity=preferred",
        "chunkserver.storage.className=fast,chunkserver.config.scrub=0,chunkserver.metrics=true",
        "chunkserver.nodeSelector.disk=ssd,chunkserver.podAnnotations.note=a: b",
        "image.pullSecrets={registry},clusterDomain=example.org,csi.kubeletDir=/var/lib/k0s/kubelet",
        "csi.controller.count=2,storageClass.mountOptions={noatime}",
        "storageClass.parameters.replicas=2,storageClass.parameters.mode=afs",
    ],
}
CONFIG = "/tmp/server.toml"


def variants(plane, directory, crds):
    """The API server accepts each variant and its pods with strict validation."""
    if crds:
        plane.run("kubectl", "create", "-f", crds)
        plane.run("kubectl", "wait", "--for=condition=established", "-f", crds)
    for name, values in VARIANTS.items():
        if name == "snapshots" and not crds:
            say("variant snapshots: NOT CHECKED, because it needs --snapshot-crd")
            continue
        namespace = f"variant-{name}"
        plane.run("kubectl", "create", "namespace", namespace)
        if name == "servers":
            level = "pod-security.kubernetes.io/enforce=restricted"
            plane.run("kubectl", "label", "namespace", namespace, level)
        options = [f"--set={value}" for value in (f"image.repository={IMAGE}", *values)]
        plane.run("helm", "lint", "--strict", CHART, *options)
        text = plane.run("helm", "template", "tidefs", CHART, "-n", namespace, *options).stdout
        plane.run("kubectl", "create", "--dry-run=server", "--validate=strict", "-f-", stdin=text)
        with release(plane, None, directory / name, namespace) as made:
            made.apply(*values)
            pods = [made.admit(manifest) for manifest in made.manifests().values()]
            made.helm("uninstall", "tidefs")
        objects = sum(map(bool, yaml.safe_load_all(text)))
        say(f"variant {name}: {objects} objects and {len(pods)} pods are accepted")


def operations(made):
    """Restore a backup, grow the group, replace the authority, and recover from a survivor."""
    small = ["csi.enabled=false", "chunkserver.count=1", "metaserver.config.replicas=1"]
    small.append(f"metaserver.config.root_uid={image.UID}")
    content = os.urandom(100_000)
    made.apply(*small, "metaserver.count=1")
    made.start()
    made.wait_ready()
    (made.pods["admin"].volume("tmp") / "file").write_bytes(content)
    made.tidefs("cp", "/tmp/file", f"tidefs://{SOURCE}/file")
    made.tidefs("backup", "create", SOURCE, "/tmp/tide.bak")

    def resume():
        made.apply(*small, "metaserver.count=1")
        made.restart("meta-0")
        made.wait_ready()
        made.tidefs("fsck", SOURCE, "--read")
        made.tidefs("backup", "accept", SOURCE, "--yes")
        made.tidefs("cp", f"tidefs://{SOURCE}/file", "/tmp/copy")
        assert (made.pods["admin"].volume("tmp") / "copy").read_bytes() == content

    made.lose_claims("meta-0")
    made.apply(*small, "metaserver.count=1", "metaserver.paused=true")
    made.start()
    made.wait_ready("meta-0")
    backup = (made.pods["admin"].volume("tmp") / "tide.bak").read_bytes()
    (made.pods["meta-0"].volume("claim") / "tide.bak").write_bytes(backup)
    made.pods["meta-0"].run(
        "tidefs", "backup", "restore", "/claim/tide.bak", "--config", CONFIG, "--yes"
    )
    resume()
    say("a backup is restored")

    made.apply(*small)
    made.start()
    made.update_dns()
    for name in ("meta-1", "meta-2"):
        made.wait_log(name, "serving readiness probes")
    made.tidefs("cluster", "add", SOURCE, *(f"--address={made.address(f'meta-{n}')}" for n in "12"))
    made.wait_ready()
    say("the group has grown")

    before = made.secret("cluster")["authority.key"]
    made.tidefs("access", "replace-authority", SOURCE, "--yes")
    made.restart("meta-0")
    assert made.secret("cluster")["authority.key"] != before
    small[1] = "chunkserver.count=2"
    made.apply(*small)
    made.start("chunk-1")
    made.restart("admin")
    made.wait_ready()
    say("the authority is replaced, and new pods use it")

    made.lose_claims("meta-1", "meta-2")
    made.apply(*small, "metaserver.count=1", "metaserver.paused=true")
    made.restart("meta-0")
    made.pods["meta-0"].run("tidefs", "cluster", "recover", "--config", CONFIG, "--yes")
    resume()
    say("the group is recovered from one survivor")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", metavar="DIRECTORY", type=Path)
    parser.add_argument("--only", choices=["variants", "operations"])
    parser.add_argument("--snapshot-crd", type=Path, help="the CRD of VolumeSnapshotClass")
    parser.add_argument(
        "--python", type=Path, help="run the Dockerfile's build stage with it, and use the result"
    )
    arguments = parser.parse_args()
    os.environ["PATH"] = f"{arguments.programs.resolve()}:{os.environ['PATH']}"
    with tempfile.TemporaryDirectory(prefix="tidefs-chart.") as name:
        directory = Path(name)
        with control_plane(directory / "control") as plane:
            if arguments.only != "operations":
                variants(plane, directory, arguments.snapshot_crd)
            if arguments.only != "variants":
                python = arguments.python
                used = image.build(directory / "image", python) if python else image.of_work_tree()
                with release(plane, used, directory / "operations", "storage") as made:
                    operations(made)


if __name__ == "__main__":
    main()
