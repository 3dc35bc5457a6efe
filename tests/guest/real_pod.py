"""The chart's node driver and an application's pod, under a kubelet and containerd in the guest.

The control plane and the TideFS servers run on the host. pytest collects this file only by its
name, because Debian lacks some of the programs: see docs/contributing.md.
"""

import json
import re
import shlex
import subprocess
from contextlib import ExitStack

import pytest
import tidefs
from tidefs.deploy.kubernetes.clients import FILES
from tidefs.fs.access.keyring import keyring_directory
from tidefs.tests.deploy.kubernetes import image
from tidefs.tests.deploy.kubernetes.control_plane import CHART, IMAGE, control_plane
from tidefs.tests.guest.disks import DISKS, GUEST, HOST, call
from tidefs.tests.guest.machine import Guest
from tidefs.tests.guest.node_disk import PAUSE, TIDEFS
from tidefs.tests.live_cluster import LiveCluster
from tidefs.tests.waiting import wait_until

pytestmark = pytest.mark.timeout(1_200)

PODS = "10.1.0.0/24"
NETWORK = {
    "cniVersion": "1.0.0",
    "name": "pods",
    "type": "ptp",
    "ipam": {"type": "host-local", "subnet": PODS, "routes": [{"dst": f"{HOST}/32"}]},
}
CONTAINERD = f"""version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{PAUSE}"
disable_apparmor = true
[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "/mnt/usr/lib/cni"
"""
KUBELET = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1",
    "kind": "KubeletConfiguration",
    "authentication": {"anonymous": {"enabled": True}},
    "authorization": {"mode": "AlwaysAllow"},
    "makeIPTablesUtilChains": False,
}
START_NODE = f"""
mount -o ro /dev/vdc /mnt
ln -s /mnt/usr/bin/* /usr/local/bin
modprobe -a overlay veth fuse
systemd-run -u containerd -p Type=notify -p Delegate=yes -p KillMode=process containerd
ctr -n k8s.io images import /mnt/images.tar
systemd-run -u kubelet kubelet --config /etc/kubelet --kubeconfig /etc/kubeconfig --node-ip {GUEST}
"""
APPLICATION = f"""
apiVersion: v1
kind: PersistentVolume
metadata: {{name: home}}
spec:
  capacity: {{storage: 10Gi}}
  accessModes: [ReadWriteMany]
  persistentVolumeReclaimPolicy: Retain
  csi: {{driver: csi.tidefs.io, volumeHandle: home}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {{name: home}}
spec:
  storageClassName: ""
  volumeName: home
  accessModes: [ReadWriteMany]
  resources: {{requests: {{storage: 10Gi}}}}
---
apiVersion: v1
kind: Pod
metadata: {{name: writer}}
spec:
  restartPolicy: Never
  securityContext: {{fsGroup: 2000}}
  volumes: [{{name: home, persistentVolumeClaim: {{claimName: home}}}}]
  containers:
    - name: writer
      image: {TIDEFS}
      volumeMounts:
        - {{name: home, mountPath: /data}}
        - {{name: home, mountPath: /part, subPath: part}}
      command:
        - sh
        - -ec
        - |
          exec 3>/data/log
          trap 'echo stopped >&3; seq 100000 >/part/numbers; exit' TERM
          echo started >&3
          cp /data/question /data/new
          mv /data/new /data/answer
          sleep infinity & wait
"""


class Link:
    """The host's end of the link to the guest, in place of a ``Net``."""

    def address(self, _):
        return HOST

    def path(self, _):
        return "/proc/self/ns/net"

    def inside(self, _, *command):
        return list(map(str, command))


@pytest.fixture
def plane(_network, tmp_path):
    """The API server, with the controller manager and the scheduler."""
    with ExitStack() as stack:
        plane = stack.enter_context(control_plane(tmp_path / "control", Link()))
        log = stack.enter_context((tmp_path / "controllers").open("w"))
        options = [f"--kubeconfig={plane.kubeconfig}", "--leader-elect=false", "--secure-port=0"]
        manager = ["kube-controller-manager", f"--flex-volume-plugin-dir={tmp_path}/plugins"]
        for command in manager, ["kube-scheduler"]:
            process = stack.enter_context(subprocess.Popen([*command, *options], stderr=log))
            stack.callback(process.kill)
        yield plane


@pytest.fixture
def fs(plane, stage):
    """A secured cluster with the volume `home`, and the chart with only the driver."""
    cluster = LiveCluster(stage / "cluster")
    cluster.up("--chunkservers", 1, "--address", HOST)
    cluster.call("volume", "create", cluster.directory, "home", "--at", "/home")
    said = cluster.call("access", "add", cluster.directory, "driver", "--trusted").stdout
    invitation = re.search(r"\w+@([\d.:]+)", said)
    with tidefs.connect(invitation[0]) as fs:
        identity = keyring_directory() / cluster.status()["cluster"]
        files = [f"--from-file={identity / name}" for name in FILES]
        plane.run("kubectl", "create", "secret", "generic", "identity", *files)
        plane.run(
            "helm",
            "install",
            "tidefs",
            CHART,
            f"--set=image.repository={IMAGE}",
            f"--set=existingCluster.metaservers={{{invitation[1]}}}",
            "--set=existingCluster.identitySecret=identity",
            "--set=csi.controller.nodeSelector.role=none",  # its sidecars have no images
        )
        fs.chmod("/home", 0o777)
        fs.put("/home/question", b"from the host\n")
        yield fs


@pytest.fixture
def node(plane, tmp_path):
    call("ip", "route", "add", PODS, "via", GUEST)
    files = {
        "/etc/cni/net.d/pods.conf": json.dumps(NETWORK),
        "/etc/containerd/config.toml": CONTAINERD,
        "/etc/kubelet": json.dumps(KUBELET),
        "/etc/kubeconfig": plane.run("kubectl", "config", "view", "--flatten").stdout,
    }
    guest = Guest("6.1", tmp_path)
    try:
        guest.boot("-drive", f"if=virtio,format=raw,readonly=on,file={DISKS / 'node'}")
        for path, text in files.items():
            guest.root(f"echo {shlex.quote(text)} | install -Dm600 /dev/stdin {path}")
        guest.root(START_NODE)
        yield guest
    finally:
        guest.cut_power()


def test_a_pod_writes_to_a_static_volume(plane, fs, node):
    def pods(component):
        selector = f"labelSelector=app.kubernetes.io/component={component}"
        return plane.request("GET", f"/api/v1/pods?{selector}")["items"]

    def ready_pod(component):
        """The name of a DaemonSet's pod, once it is ready and its predecessor has ended."""
        wait_until(lambda: pods(component))
        plane.run("kubectl", "rollout", "status", f"daemonset/tidefs-{component}")
        (pod,) = wait_until(lambda: len(found := pods(component)) == 1 and found)
        restarts = {one["name"]: one["restartCount"] for one in pod["status"]["containerStatuses"]}
        assert restarts[pod["spec"]["containers"][0]["name"]] == 0
        return pod["metadata"]["name"]

    before = {component: ready_pod(component) for component in ("csi-node", "csi-mounts")}
    plane.run("kubectl", "create", "-f-", stdin=APPLICATION)
    wait_until(lambda: fs.exists("/home/answer"))
    assert fs.read_bytes("/home/answer") == b"from the host\n"
    assert fs.stat("/home/answer").st_uid == image.UID
    assert fs.stat("/home/question").st_gid == 0, "fsGroup changes no files"

    plane.run("kubectl", "rollout", "restart", "daemonset")
    for component, name in before.items():
        assert ready_pod(component) != name
    assert fs.read_bytes("/home/log") == b"started\n"

    plane.run("kubectl", "delete", "pod", "writer")
    wait_until(lambda: not node.root("find /var/lib/kubelet/pods -maxdepth 4 -name home"))
    assert "fuse.tidefs" not in node.root("cat /proc/mounts")
    assert fs.read_bytes("/home/log") == b"started\nstopped\n"
    assert fs.read_bytes("/home/part/numbers").decode() == call("seq", 100_000)

    plane.run("helm", "uninstall", "tidefs")
    wait_until(lambda: not any(map(pods, before)))
