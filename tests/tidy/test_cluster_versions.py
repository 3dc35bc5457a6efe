"""Only `metaserver/upgrade/` tests a cluster version."""

import ast
import re

import pytest
from tidefs.tests.tidy.source import nodes, product

VERSION = re.compile(r"(.*totals\.|.*cluster_)version|(.*\.)?CLUSTER_VERSION|.*totals\.migration.*")


def version_tests(found):
    """The lines that test a cluster version or the migration's cursor, also through a variable."""
    aliases = {
        ast.unparse(node.targets[0])
        for node in found
        if isinstance(node, ast.Assign)
        and isinstance(node.targets[0], ast.Name)
        and VERSION.fullmatch(ast.unparse(node.value))
    }
    for node in found:
        operands = map(ast.unparse, operands_of(node))
        if any(operand in aliases or VERSION.fullmatch(operand) for operand in operands):
            yield node.lineno


def operands_of(node):
    match node:
        case ast.Compare(left=left, comparators=others):
            return [left, *others]
        case ast.If(test=value) | ast.IfExp(test=value) | ast.UnaryOp(operand=value):
            return [value]
        case ast.BoolOp(values=values):
            return values
    return []


def test_the_running_code_tests_no_cluster_version():
    assert [
        f"{name}:{line}"
        for name in product()
        if not name.startswith("metaserver/upgrade/")
        for line in version_tests(nodes(name))
    ] == []


@pytest.mark.parametrize(
    "source",
    [
        "tables.totals.version >= 6",
        "stored < CLUSTER_VERSION",
        "version = status.cluster_version; version == 2",
        "if totals.version: pass",
        "totals.migration[:1] != b'i'",
    ],
)
def test_a_test_is_detected(source):
    assert [*version_tests([*ast.walk(ast.parse(source))])]
