"""The wheel contains the whole source tree; an unlisted package would be missing."""

import zipfile

from tidefs.tests.deploy.builds import EXPERIMENTS, build_wheel, copy_product
from tidefs.tests.tidy.packages import ROOT
from tidefs.tests.tidy.source import product


def test_the_wheel_contains_every_module(tmp_path):
    data = [
        f"deploy/monitoring/{name}" for name in ("alerts.yml", "alerts_test.yml", "dashboard.json")
    ]
    data.append("py.typed")
    static = (ROOT / "deploy/dashboard/static").rglob("*")
    data += [str(path.relative_to(ROOT)) for path in static if path.is_file()]
    wheel = build_wheel(copy_product(tmp_path / "tree", *data), tmp_path)
    with zipfile.ZipFile(wheel) as archive:
        inside = {name for name in archive.namelist() if name.startswith("tidefs/")}
    assert inside == {f"tidefs/{name}" for name in [*product(), *EXPERIMENTS, *data]}
