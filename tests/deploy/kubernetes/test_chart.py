"""The chart and the Dockerfile as text. `test_release.py` runs them."""

import configparser
import json
import re
import shutil
import subprocess

import pytest
import yaml
from tidefs import __version__
from tidefs.tests.deploy.kubernetes import image
from tidefs.tests.deploy.kubernetes.control_plane import CHART, IMAGE
from tidefs.tests.tidy.packages import ROOT
from tidefs.tests.tidy.source import product

IDENTITY = "existingCluster.identitySecret=identity"
needs_helm = pytest.mark.requires(programs=["helm"])
VALUES = yaml.safe_load((CHART / "values.yaml").read_text())


def test_the_chart_has_the_version_of_the_product():
    chart = yaml.safe_load((CHART / "Chart.yaml").read_text())
    assert chart["version"] == chart["appVersion"] == __version__


def test_the_schema_has_exactly_the_keys_of_the_values():
    def compare(values, schema):
        assert values.keys() == schema["properties"].keys() - {"global"}
        for key, value in values.items():
            if value and "properties" in schema["properties"][key]:
                compare(value, schema["properties"][key])

    compare(VALUES, json.loads((CHART / "values.schema.json").read_text()))


def test_the_dockerfile_copies_the_product_and_installs_extras_that_exist():
    steps = image.instructions(1)
    copied = {name for kind, text in steps if kind == "COPY" for name in text.split()[:-1]}
    built_from = {"README.md", "pyproject.toml", "setup.cfg", "py.typed"}
    assert copied == {name.split("/")[0] for name in product()} | built_from
    setup = configparser.ConfigParser()
    setup.read(ROOT / "setup.cfg")
    (extras,) = re.findall(r"'\.\[(.+)\]'", steps[-1][1])
    assert set(extras.split(",")) <= set(setup["options.extras_require"])
    assert VALUES["podSecurityContext"]["runAsUser"] == image.UID


def helm(*words, values=(), chart=CHART):
    options = [f"--set={one}" for one in (f"image.repository={IMAGE}", *values)]
    command = ["helm", *words, chart, *options]
    return subprocess.run(command, capture_output=True, text=True, check=False)


def render(*values):
    done = helm("template", "tidefs", values=values)
    assert done.returncode == 0, done.stderr
    return [one for one in yaml.safe_load_all(done.stdout) if one]


@needs_helm
@pytest.mark.full
def test_lint():
    done = helm("lint", "--strict")
    assert done.returncode == 0, done.stdout


@needs_helm
@pytest.mark.full
@pytest.mark.parametrize(
    ("values", "message"),
    [
        ("image.repository=", "set image.repository"),
        ("metaserver.count=2", "count"),
        ("metaserver.cuont=3", "cuont"),
        ("metaserver.config.server=1", "server"),
        ("chunkserver.count=2", "below the replica count 3"),
        ("storageClass.parameters.replicas=4", "lower storageClass.parameters.replicas"),
        ("chunkserver.storage.className=tidefs", "their own StorageClass"),
        ("existingCluster.identitySecret=x", "needs existingCluster.metaservers"),
        ("existingCluster.metaservers={alpha:1}", "the driver needs an identity"),
        ("existingCluster.metaservers={alpha}", "metaservers"),
        ("existingCluster.metaservers={alpha:1},csi.enabled=false", "nothing to install"),
        ("storageClass.parameters.mode=fast", "mode"),
    ],
)
def test_bad_values_are_refused(values, message):
    done = helm("template", "tidefs", values=[values])
    assert done.returncode
    assert message in done.stderr


@needs_helm
@pytest.mark.full
@pytest.mark.parametrize("release", ["1st", "my.files"])
def test_a_release_with_servers_needs_a_name_that_suits_a_service(release):
    assert "start it with a letter, and use no dot" in helm("template", release).stderr
    only_driver = [
        "existingCluster.metaservers={alpha:1}",
        IDENTITY,
        "storageClass.parameters.replicas=4",
    ]
    assert helm("template", release, values=only_driver).returncode == 0


@needs_helm
@pytest.mark.full
def test_rendering_is_repeatable_and_privileges_are_confined():
    objects = render("snapshots.enabled=true")
    assert objects == render("snapshots.enabled=true")
    assert "Secret" not in {one["kind"] for one in objects}
    containers = [
        container
        for one in objects
        for kind in ("initContainers", "containers")
        for container in one.get("spec", {}).get("template", {}).get("spec", {}).get(kind, [])
    ]
    privileged = [one["name"] for one in containers if one["securityContext"].get("privileged")]
    assert privileged == ["mounts"]
    with_token = {
        one["name"] for one in containers if "api" in [at["name"] for at in one["volumeMounts"]]
    }
    assert with_token == {"prepare", "provisioner", "resizer", "snapshotter"}
    for rule in (rule for one in objects for rule in one.get("rules", [])):
        assert (
            "secrets" not in rule["resources"]
            or "resourceNames" in rule
            or rule["verbs"] == ["create"]
        )


@needs_helm
@pytest.mark.full
def test_the_driver_alone_has_no_servers():
    objects = render("existingCluster.metaservers={alpha:7000,beta:7000}", IDENTITY)
    assert all("csi" in one["metadata"]["labels"]["app.kubernetes.io/component"] for one in objects)
    assert "alpha:7000,beta:7000" in json.dumps(objects)


def specs(kind, *values):
    return [one["spec"] for one in render(*values) if one["kind"] == kind]


@needs_helm
@pytest.mark.full
def test_the_kubelet_changes_permissions_only_on_request():
    assert specs("CSIDriver")[0]["fsGroupPolicy"] == "None"
    assert specs("CSIDriver", "csi.fsGroupPolicy=File")[0]["fsGroupPolicy"] == "File"


@needs_helm
@pytest.mark.full
def test_system_priority_classes_have_a_quota():
    [quota] = specs("ResourceQuota")
    [scope] = quota["scopeSelector"]["matchExpressions"]
    assert scope["values"] == ["system-cluster-critical", "system-node-critical"]
    assert not specs("ResourceQuota", "csi.enabled=false")
    assert specs("ResourceQuota", "csi.enabled=false,admin.priorityClassName=system-node-critical")


@needs_helm
@pytest.mark.full
@pytest.mark.parametrize(
    ("ready", "values", "is_refused"),
    [
        (3, [], False),
        (2, [], True),
        (0, [], False),
        (2, ["upgradeDegraded=true"], False),
        (2, ["metaserver.paused=true"], False),
    ],
)
def test_no_upgrade_starts_while_a_server_is_down(ready, values, is_refused, tmp_path):
    """A value stands in for the StatefulSet that the chart looks up."""
    chart = shutil.copytree(CHART, tmp_path / "chart")
    checks = chart / "templates/checks.yaml"
    checks.write_text(re.sub(r"lookup .* \$name", "$.Values.global", checks.read_text()))
    found = f"global.spec.replicas=3,global.status.readyReplicas={ready}"
    done = helm("template", "tidefs", values=[found, *values], chart=chart)
    assert bool(done.returncode) is is_refused, done.stderr
    assert ("only 2 of 3 pods of tidefs-meta" in done.stderr) is is_refused
