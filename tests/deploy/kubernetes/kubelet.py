"""Runs the TideFS containers of a pod as processes, in place of a kubelet and a container runtime.

A pod has its own network namespace with a new address, and its own /etc/hosts. A container has the
command, variables, user, volumes and namespaces of its specification. Sidecars are not run.
"""

import json
import os
import re
import signal
import subprocess
import sys
from base64 import b64decode
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

from tidefs.tests.deploy.kubernetes import image
from tidefs.tests.deploy.kubernetes.control_plane import IMAGE, PORT, ControlPlane
from tidefs.tests.waiting import wait_until

RUNTIME = Path(__file__).with_name("container.py")
DOMAIN = "cluster.local"
DEVICES = ("/dev/null", "/dev/zero", "/dev/urandom")


class Site(NamedTuple):
    """What all pods share. ``host`` is the node's root directory, a shared mount."""

    plane: ControlPlane
    image: Any
    host: Path
    claims: Path


class Pod:
    def __init__(self, site, manifest, directory):
        self.name, self.namespace = manifest["metadata"]["name"], manifest["metadata"]["namespace"]
        self.spec, self.directory = manifest["spec"], directory
        self._site, self._manifest = site, manifest
        self._machine = directory.name
        site.plane.net.add(self._machine)
        self.address = site.plane.net.address(self._machine)
        self._waiting = [*self.spec.get("initContainers", [])]
        (self._main,) = (one for one in self.spec["containers"] if one["image"].startswith(IMAGE))
        self._waiting.append(self._main)
        self._volumes = {}
        self._process = None
        directory.mkdir(parents=True)
        (directory / "log").touch()
        (directory / "hosts").touch()
        self.resolve([])

    # --- names ---------------------------------------------------------------------------------

    def records(self):
        """The lines of /etc/hosts that stand for the DNS records of a headless service."""
        if not (service := self.spec.get("subdomain")):
            return []
        name = f"{self.spec['hostname']}.{service}.{self.namespace}.svc.{DOMAIN}"
        return [f"{self.address} {name}\n", f"{self.address} {service}\n"]

    def resolve(self, records):
        """Let the pod resolve its own name and these records."""
        with (self.directory / "hosts").open("r+") as file:  # the file is bind-mounted
            file.writelines([*self.records()[:1], "127.0.0.1 localhost\n", *records])
            file.truncate()

    # --- life cycle ----------------------------------------------------------------------------

    def log(self):
        return (self.directory / "log").read_text()

    def advance(self):
        """Start the next container if possible. Returns whether the last container has started."""
        if self._process is not None:
            if self._process.poll() is None:
                return not self._waiting
            is_prepared = self._process.returncode == 0 and self._waiting
            assert is_prepared, f"{self.name} has exited:\n{self.log()[-3000:]}"
        elif not self._mount_volumes():
            return False
        with (self.directory / "log").open("a") as log:
            command = self._command(self._waiting.pop(0))
            self._process = subprocess.Popen(command, stdout=log, stderr=log)
        return not self._waiting

    def is_ready(self):
        if not self.advance():
            return False
        probe = self._main.get("readinessProbe", {})
        if "exec" in probe:
            return self.run(*probe["exec"]["command"], check=False).returncode == 0
        if get := probe.get("httpGet"):
            ports = {one["name"]: one["containerPort"] for one in self._main["ports"]}
            return self._site.plane.probe(self.address, ports[get["port"]], get["path"]) == 200
        return True

    def run(self, *words, check=True):
        """Run a command with the settings of the last container, like ``kubectl exec``."""
        command = self._command(self._main | {"command": list(words), "args": []})
        done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
        assert "Traceback" not in done.stderr, done.stderr
        assert done.returncode == 0 or not check, done.stdout + done.stderr
        return done

    def terminate(self):
        """Send SIGTERM to the first process of the container."""
        if self._process is None or self._process.poll() is not None:
            return
        pids = [pid := self._process.pid]
        if not self.spec.get("hostPID"):
            pids = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
        for one in pids:
            os.kill(int(one), signal.SIGTERM)

    def wait(self):
        """Wait for the grace period, then kill the pod. Returns the exit code."""
        if self._process is not None:
            with suppress(subprocess.TimeoutExpired):
                self._process.wait(self.spec["terminationGracePeriodSeconds"])
        self.kill()
        return self._process and self._process.returncode

    def kill(self):
        def is_empty():
            pids = self._site.plane.net.pids(self._machine)
            for pid in pids:
                with suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
            return not pids

        if self._process is not None:
            self._process.kill()
            self._process.wait()
        wait_until(is_empty)

    # --- volumes -------------------------------------------------------------------------------

    def volume(self, name):
        """The directory of a volume."""
        return self._volumes[name]

    def _get(self, path):
        return self._site.plane.request("GET", f"/api/v1/namespaces/{self.namespace}/{path}")

    def _mount_volumes(self):
        """Create the volumes. Returns False while a Secret is missing."""
        for volume in self.spec["volumes"]:
            path = self.directory / "volumes" / volume["name"]
            files = {}
            if host := volume.get("hostPath"):
                is_device = host["type"] == "CharDevice"
                path = Path(host["path"]) if is_device else self._site.host / host["path"][1:]
                assert path.exists() or host["type"] == "DirectoryOrCreate", path
            elif claim := volume.get("persistentVolumeClaim"):
                path = self._site.claims / self.namespace / claim["claimName"]
            elif "secret" in volume:
                if (secret := self._get(f"secrets/{volume['secret']['secretName']}")) is None:
                    return False
                files = {name: b64decode(data) for name, data in secret["data"].items()}
            elif "projected" in volume:
                files = dict(map(self._projected, volume["projected"]["sources"]))
            if not path.exists():
                path.mkdir(parents=True)
            for name, content in files.items():
                (path / name).write_bytes(content)
            if "emptyDir" in volume:
                path.chmod(0o777)
            if "persistentVolumeClaim" in volume:
                self._apply_group(path)
            self._volumes[volume["name"]] = path
        return True

    def _apply_group(self, path):
        """Apply fsGroup in the least convenient way: to all files, at each start."""
        subprocess.run(
            ["chgrp", "-R", str(self.spec["securityContext"]["fsGroup"]), path], check=True
        )
        subprocess.run(["chmod", "-R", "g+rwX", path], check=True)

    def _projected(self, source):
        if token := source.get("serviceAccountToken"):
            account = f"{self.namespace}/serviceaccounts/{self.spec['serviceAccountName']}"
            path = f"/api/v1/namespaces/{account}/token"
            reply = self._site.plane.request("POST", path, {"spec": {}})
            return token["path"], reply["status"]["token"].encode()
        if "configMap" in source:
            (item,) = source["configMap"]["items"]
            assert (source["configMap"]["name"], item["key"]) == ("kube-root-ca.crt", "ca.crt")
            return item["path"], self._site.plane.certificate.read_bytes()
        (item,) = source["downwardAPI"]["items"]
        return item["path"], self._field(item).encode()

    # --- containers ----------------------------------------------------------------------------

    def _field(self, selector):
        part, name = selector["fieldRef"]["fieldPath"].split(".")
        return self._manifest[part][name]

    def _environment(self, container):
        api = {"KUBERNETES_SERVICE_HOST": self._site.plane.address}
        found = image.ENVIRONMENT | api | {"KUBERNETES_SERVICE_PORT": str(PORT)}
        for variable in container.get("env", []):
            source = variable.get("valueFrom", {})
            if key := source.get("configMapKeyRef"):
                value = self._get(f"configmaps/{key['name']}")["data"][key["key"]]
            else:
                value = self._field(source) if source else variable["value"]
            found[variable["name"]] = value
        return found

    def _mounts(self, container):
        mounts = [(one, one, {}) for one in DEVICES]
        mounts.append((str(self.directory / "hosts"), "/etc/hosts", {}))
        for one in container["volumeMounts"]:
            options = {
                "read_only": one.get("readOnly", False),
                "shared": one.get("mountPropagation") == "Bidirectional",
            }
            mounts.append((str(self._volumes[one["name"]]), one["mountPath"], options))
        return mounts + self._site.image.mounts()

    def _command(self, container):
        root = self.directory / container["name"]
        if not root.exists():
            self._site.image.create_root(root)
        environment = self._environment(container)
        words = [*container.get("command", image.ENTRYPOINT), *container.get("args", [])]
        security = self.spec["securityContext"] | container["securityContext"]
        spec = {
            "root": str(root),
            "hostname": self.name,
            "mounts": self._mounts(container),
            "read_only": security.get("readOnlyRootFilesystem", False),
            "privileged": security.get("privileged", False),
            "uid": security.get("runAsUser", image.UID),
            "gid": security.get("runAsGroup", image.GID),
            "groups": [security["fsGroup"]] if "fsGroup" in security else [],
            "environment": environment,
            "command": [
                re.sub(r"\$\((\w+)\)", lambda found: environment[found[1]], word) for word in words
            ],
        }
        namespaces = ["unshare", "--uts", "--mount", "--propagation=unchanged"]
        if not self.spec.get("hostPID"):
            namespaces += ["--pid", "--fork", "--kill-child"]
        runtime = [sys.executable, "-I", "-S", RUNTIME, json.dumps(spec)]
        return self._site.plane.net.inside(self._machine, *namespaces, *runtime)
