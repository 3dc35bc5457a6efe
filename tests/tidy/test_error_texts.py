"""Programs react to the code and the data of an error, never to its text."""

import ast
import re

import pytest
from tidefs.tests.tidy.source import product, tree

TEXT = re.compile(r"([\w.]+\.)?detail|str\((error|refusal|failure|outcome)\)|failure_of.*\.message")
READERS = re.compile(
    r"r?partition|r?split|r?find|r?index|(starts|ends)with|remove(pre|suf)fix|replace"
    r"|(full)?match|search|findall|finditer"
)
ALLOWED = {
    "fs/rpc/handshake.py": "releases up to 0.7 state their version only in the text of a refusal",
    "metaserver/storage/kv_lmdb.py": "the errors of the LMDB binding have no errno",
    "client/servers/leader_link.py": "layout of a message: an address is not printed twice",
    "deploy/admin/reports/cluster_report.py": "layout of a message: a remedy is not printed twice",
}


def examined(node):
    """The expressions whose content the node examines."""
    match node:
        case ast.Call(func=ast.Attribute(value, name), args=arguments) if READERS.fullmatch(name):
            return [value, *arguments]
        case ast.Compare(ops=[ast.In() | ast.NotIn()], comparators=[value]):
            return [value]
        case ast.Compare(left=value, comparators=[ast.Constant(str())]):
            return [value]
    return []


def parses_a_text(module):
    aliases = {
        ast.unparse(node.targets[0])
        for node in ast.walk(module)
        if isinstance(node, ast.Assign)
        and isinstance(node.targets[0], ast.Name)
        and TEXT.fullmatch(ast.unparse(node.value))
    }
    found = (ast.unparse(one) for node in ast.walk(module) for one in examined(node))
    return any(one in aliases or TEXT.fullmatch(one) for one in found)


def test_no_module_parses_the_text_of_an_error():
    assert {name for name in product() if parses_a_text(tree(name))} <= set(ALLOWED)


@pytest.mark.parametrize(
    "source",
    [
        "int(refusal.detail.rpartition(':')[2])",
        "meaning in str(error)",
        "PATTERN.findall(error.detail)",
        "text = error.detail; text == 'full'",
    ],
)
def test_parsing_is_detected(source):
    assert parses_a_text(ast.parse(source))
