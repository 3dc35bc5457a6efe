"""The generated reference pages agree with the code."""

import pytest
from tidefs.tests.docs.markdown_text import inline, table
from tidefs.tests.docs.reference import DIRECTORY, PAGES, render


@pytest.mark.parametrize("page", PAGES)
def test_a_generated_page_is_up_to_date(page):
    assert (DIRECTORY / page).read_text() == render(page), "run `make reference`"


def test_help_text_does_not_become_markup():
    assert inline("<a> *b* `*c*` ``d_e`` --f") == r"&lt;a> \*b\* `*c*` `d_e` `--f`"
    assert table(["x"], [["`a|b` c|d"]]).endswith(r"| `a`\|`b` c\|d |")
