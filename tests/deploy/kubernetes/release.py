"""A Helm release whose pods run as processes, in place of the controllers of Kubernetes."""

import itertools
import json
import os
import shutil
import subprocess
from contextlib import contextmanager

import grpc
from tidefs.deploy.kubernetes.csi import spec as csi
from tidefs.tests.deploy.kubernetes.control_plane import CHART, IMAGE
from tidefs.tests.deploy.kubernetes.kubelet import Pod, Site
from tidefs.tests.waiting import wait_until

SOURCE = "tidefs-meta:7000"
KUBELET = "var/lib/kubelet"
CAPABILITY = {"mount": {"fs_type": ""}, "access_mode": {"mode": "MULTI_NODE_MULTI_WRITER"}}
_numbers = itertools.count()


@contextmanager
def release(plane, image, directory, namespace):
    """A release named tidefs that is not installed yet, with one node for its DaemonSets."""
    host = directory / "host"
    host.mkdir(parents=True)
    subprocess.run(["mount", "--make-shared", "-t", "tmpfs", "node", host], check=True)
    made = Release(Site(plane, image, host, directory / "claims"), directory, namespace)
    try:
        for name in ("pods", "plugins_registry"):
            (host / KUBELET / name).mkdir(parents=True)
        yield made
    finally:
        for pod in made.started:
            pod.kill()
        subprocess.run(["umount", "--lazy", host], check=True)


class Release:
    """``pods`` has the running pods by their names without the prefix, such as meta-0 or admin."""

    def __init__(self, site, directory, namespace):
        self.namespace, self.pods, self.started = namespace, {}, []
        self.plane, self._site, self._directory = site.plane, site, directory

    # --- helm ----------------------------------------------------------------------------------

    def helm(self, *words):
        return self.plane.run("helm", "--namespace", self.namespace, *words).stdout

    def apply(self, *values):
        """Install or upgrade, with exactly these values. No pod is started or stopped."""
        options = [f"--set={one}" for one in (f"image.repository={IMAGE}", *values)]
        return self.helm("upgrade", "tidefs", CHART, "--install", "--create-namespace", *options)

    def secret(self, name):
        path = f"/api/v1/namespaces/{self.namespace}/secrets/tidefs-{name}"
        found = self.plane.request("GET", path)
        return found and found["data"]

    # --- pods ----------------------------------------------------------------------------------

    def manifests(self):
        """The pods that the controllers would create."""
        found = {}
        for kind in ("statefulsets", "deployments", "daemonsets"):
            path = f"/apis/apps/v1/namespaces/{self.namespace}/{kind}"
            for owner in self.plane.request("GET", path)["items"]:
                found |= dict(_pods_of(owner["metadata"]["name"], owner["spec"]))
        return {name.removeprefix("tidefs-"): manifest for name, manifest in found.items()}

    def admit(self, manifest):
        """Let the API server validate a pod, and return the pod with its defaults."""
        path = f"/api/v1/namespaces/{self.namespace}/pods?dryRun=All&fieldValidation=Strict"
        return self.plane.request("POST", path, manifest)

    def start(self, *names):
        """Start pods, by default all that do not run. Other pods cannot resolve them yet."""
        manifests = self.manifests()
        for name in names or [one for one in manifests if one not in self.pods]:
            admitted = self.admit(manifests[name])
            self.pods[name] = Pod(self._site, admitted, self._directory / f"pod{next(_numbers)}")
            self.started.append(self.pods[name])

    def update_dns(self):
        path = f"/api/v1/namespaces/{self.namespace}/services"
        services = {
            one["metadata"]["name"]: one for one in self.plane.request("GET", path)["items"]
        }
        records = [
            line
            for pod in self.pods.values()
            for line in pod.records()
            if services[pod.spec["subdomain"]]["spec"].get("publishNotReadyAddresses")
        ]
        for pod in self.pods.values():
            pod.resolve(records)

    def wait(self, condition):
        """Run the pods until the condition holds. Fails if a container exits."""

        def step():
            for pod in self.pods.values():
                pod.advance()
            return condition()

        return wait_until(step)

    def wait_ready(self, *names):
        self.update_dns()
        for name in names or list(self.pods):
            self.wait(self.pods[name].is_ready)

    def wait_log(self, name, text):
        self.wait(lambda: text in self.pods[name].log())

    def stop(self, *names):
        """Delete pods. Their stale DNS records remain."""
        pods = [self.pods.pop(name) for name in names]
        for pod in pods:
            pod.terminate()
        return [pod.wait() for pod in pods]

    def restart(self, *names):
        self.stop(*names)
        self.start(*names)
        self.wait_ready(*names)

    def lose_claims(self, *names):
        """Delete pods and their claims."""
        claims = [self.pods[name].volume("claim") for name in names]
        self.stop(*names)
        for claim in claims:
            shutil.rmtree(claim)

    def address(self, name):
        service = f"tidefs-{name.partition('-')[0]}"
        return f"tidefs-{name}.{service}.{self.namespace}.svc.cluster.local:7000"

    # --- use -----------------------------------------------------------------------------------

    def tidefs(self, *words, check=True):
        """Run a command in the administration pod."""
        return self.pods["admin"].run("tidefs", *words, check=check)

    def status(self):
        return json.loads(self.tidefs("status", SOURCE, "--json", check=False).stdout)

    def wait_healthy(self):
        return self.wait(lambda: (status := self.status())["healthy"] and status)

    def call(self, name, service, method, /, **fields):
        """Send a request to the CSI socket of a pod, as a sidecar or the kubelet would."""
        request, response = (getattr(csi, f"{method}{one}") for one in ("Request", "Response"))
        directory = os.open(self.pods[name].volume("socket"), os.O_PATH)  # its path is too long
        try:
            self.wait(lambda: os.path.exists(f"/proc/self/fd/{directory}/csi.sock"))
            address = f"unix:/proc/self/fd/{directory}/csi.sock"
            # A shared subchannel could lead to the pod that had this descriptor number before.
            with grpc.insecure_channel(address, [("grpc.use_local_subchannel_pool", 1)]) as channel:
                send = channel.unary_unary(
                    f"/csi.v1.{service}/{method}", request.SerializeToString, response.FromString
                )
                return send(request(**fields), timeout=120, wait_for_ready=True)
        finally:
            os.close(directory)

    def provision(self, name):
        """Create a volume with the parameters of the StorageClass, and return it."""
        found = self.plane.request("GET", "/apis/storage.k8s.io/v1/storageclasses")["items"]
        (storage_class,) = (one for one in found if one["provisioner"] == self.driver())
        return self.call(
            "csi-controller",
            "Controller",
            "CreateVolume",
            name=name,
            capacity_range={"required_bytes": 1 << 30},
            volume_capabilities=[CAPABILITY],
            parameters=storage_class.get("parameters", {}),
        ).volume

    def driver(self):
        return self.call("csi-node", "Identity", "GetPluginInfo").name

    @contextmanager
    def published(self, volume):
        """Mount a volume for an application's pod, and yield the mount point on the node."""
        target = f"{KUBELET}/pods/{next(_numbers)}/volumes/kubernetes.io~csi/volume/mount"
        (self._site.host / target).parent.mkdir(parents=True)
        fields = {"volume_id": volume.volume_id, "target_path": f"/{target}"}
        self.call(
            "csi-node",
            "Node",
            "NodePublishVolume",
            **fields,
            volume_capability=CAPABILITY,
            volume_context=volume.volume_context,
        )
        assert (self._site.host / target).is_mount()
        yield self._site.host / target
        self.call("csi-node", "Node", "NodeUnpublishVolume", **fields)


def _pods_of(owner, spec):
    """Yield the (name, manifest) pairs of a workload. Each server gets a node of its own."""
    template, claims = spec["template"], spec.get("volumeClaimTemplates")
    for name in [f"{owner}-{number}" for number in range(spec["replicas"])] if claims else [owner]:
        own = {"nodeName": "node"}
        if claims:
            volumes = [
                {"name": one, "persistentVolumeClaim": {"claimName": f"{one}-{name}"}}
                for one in (claim["metadata"]["name"] for claim in claims)
            ]
            own = {
                "nodeName": f"node-{name.rpartition('-')[2]}",
                "hostname": name,
                "subdomain": spec["serviceName"],
                "volumes": volumes + template["spec"]["volumes"],
            }
        metadata = template["metadata"] | {"name": name}
        yield name, {"metadata": metadata, "spec": template["spec"] | own}
