"""The metaserver reads the rules of a cluster version by name, and compares no versions."""

import ast
import re
from dataclasses import fields

import pytest
from tidefs.metaserver.state.versions import NEWEST, Rules, first_version, rules_at
from tidefs.tests.tidy.source import modules, nodes

MAY_COMPARE = (
    "metaserver/state/versions.py",
    "metaserver/state/records.py",
    "metaserver/state/earlier/",
    "metaserver/replication/upgrade.py",
)
VERSION = re.compile(
    r"(.*totals\.|.*cluster_)version|NEWEST|(?!.*\.STALE_)(.*\.)?[A-Z_]+_VERSION|first_version\(.*"
)


def version_tests(found):
    """The lines that compare a cluster version, also through a variable, or that read how far the
    migration is."""
    aliases = {
        ast.unparse(target)
        for node in found
        if isinstance(node, ast.Assign)
        for target, value in assignments(node)
        if VERSION.fullmatch(ast.unparse(value)) and isinstance(target, ast.Name)
    }
    for node in found:
        if isinstance(node, ast.Attribute) and node.attr in ("migrated_index", "migration"):
            if node.attr == "migrated_index" or ast.unparse(node.value).endswith("totals"):
                yield node.lineno
        elif isinstance(node, ast.Compare):
            operands = map(ast.unparse, (node.left, *node.comparators))
            if any(operand in aliases or VERSION.fullmatch(operand) for operand in operands):
                yield node.lineno


def assignments(node):
    target, value = node.targets[0], node.value
    if isinstance(target, ast.Tuple) and isinstance(value, ast.Tuple):
        return zip(target.elts, value.elts, strict=False)
    return [(target, value)]


def test_ordinary_code_compares_no_cluster_version():
    wrong = [
        f"{name}:{line}"
        for name in modules("metaserver")
        if not name.startswith(MAY_COMPARE)
        for line in version_tests(nodes(name))
    ]
    assert not wrong, "add a rule to metaserver/state/versions.py, and read it in totals.rules"


@pytest.mark.parametrize(
    "source",
    [
        "tables.totals.version >= 6",
        "version < SHARING_VERSION",
        "version < first_version('access')",
        "kv, version = tables.kv, self._totals.version; version == 2",
        "if totals.migrated_index: pass",
        "totals.migration[:1]",
    ],
)
def test_a_comparison_is_detected(source):
    assert [*version_tests([*ast.walk(ast.parse(source))])]


def test_every_rule_is_read():
    read = {
        node.attr
        for name in modules("metaserver")
        for node in nodes(name)
        if isinstance(node, ast.Attribute) and ast.unparse(node.value).endswith("rules")
    }
    assert {rule.name for rule in fields(Rules)} <= read


def test_all_rules_are_in_force_at_the_newest_version():
    """``all_in_force`` skips the refusals, so no rule may come later."""
    newest = rules_at(NEWEST, is_migrated=True)
    assert all(getattr(newest, rule.name) for rule in fields(Rules))
    assert first_version("all_in_force") == NEWEST
