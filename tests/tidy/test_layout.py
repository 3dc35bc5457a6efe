"""The layout of the product, beyond the import rules in setup.cfg."""

from graphlib import TopologicalSorter

import grimp
from tidefs.tests.tidy.packages import ROOT


def test_there_is_no_import_circle():
    """Lazy imports, and those for type checking, count too."""
    graph = grimp.build_graph("tidefs", cache_dir=None)
    imports = {name: graph.find_modules_directly_imported_by(name) for name in graph.modules}
    assert "tidefs.metaserver.state.machine" in imports["tidefs.metaserver.upgrade.opening"]
    TopologicalSorter(imports).prepare()  # raises CycleError


def test_deploy_has_no_loose_modules():
    """Installed systemd units name `machine_sleep`."""
    found = {path.stem for path in (ROOT / "deploy").glob("*.py")}
    assert found == {"__init__", "__main__", "machine_sleep"}
