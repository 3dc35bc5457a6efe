"""docs/spec/formats.md lists every key prefix, for readers who do not have the code."""

import re

import pytest
from tidefs.client.coda.tree import records
from tidefs.metaserver.state import keys
from tidefs.tests.tidy.packages import ROOT


def defined_in(module) -> set[bytes]:
    return {
        value for name, value in vars(module).items() if name.isupper() and isinstance(value, bytes)
    }


def documented_under(heading: str) -> set[bytes]:
    """The prefixes that begin the table rows of a section, as characters or in hexadecimal."""
    page = (ROOT / "docs/spec/formats.md").read_text()
    section = page.partition(f"\n### {heading}\n")[2].partition("\n#")[0]
    cells = re.findall(r"^\| `(\w|0x\w\w)` ", section, re.MULTILINE)
    return {bytes.fromhex(cell[2:]) if cell[1:] else cell.encode() for cell in cells}


@pytest.mark.parametrize(
    ("heading", "module"), [("Key prefixes", keys), ("Offline journal", records)]
)
def test_the_table_has_exactly_the_defined_prefixes(heading, module):
    assert documented_under(heading) == defined_in(module) != set()
