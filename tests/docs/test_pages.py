"""The documentation names what exists: files, directories, classes, and sections that links lead
to."""

import ast
import os
import re
from errno import errorcode
from functools import cache

import pytest
from tidefs.tests.docs.pages import anchors_of, prose_of, text_of
from tidefs.tests.docs.transcripts import GUIDE, RUN_BY, SEVERAL_MACHINES, steps_of
from tidefs.tests.tidy.packages import ROOT, packages
from tidefs.tests.tidy.source import modules, nodes, product

PAGES = ["README.md", *sorted(str(page.relative_to(ROOT)) for page in ROOT.glob("docs/**/*.md"))]
CODE = re.compile(r"`([^`\n]+)`")
LINK = re.compile(r"\]\(([^)\s]+)\)")
DIRECTORIES = ["/".join(package.split(".")[1:]) for package in packages()]
"""Of the product, from the root of the tree on; the root itself is the empty string."""


@cache
def classes() -> set[str]:
    """The names of all classes of the product."""
    sources = [
        path.read_text() for directory in DIRECTORIES for path in (ROOT / directory).glob("*.py")
    ]
    return {name for text in sources for name in re.findall(r"^class (\w+)", text, re.MULTILINE)}


def leads_somewhere(page: str, link: str) -> bool:
    """Whether a link on a page has a target: always, if that is on another site."""
    if re.match(r"\w+:", link):
        return True
    path, _, anchor = link.partition("#")
    target = ((ROOT / page).parent / path).resolve() if path else ROOT / page
    if not target.exists():
        return False
    return not anchor or anchor in anchors_of(str(target.relative_to(ROOT)))


@pytest.mark.parametrize("page", PAGES)
def test_python_files_that_a_page_names_exist(page):
    """From the root of the tree on, in commands, too; ``*`` stands for several."""
    named = sorted(set(re.findall(r"[\w./*-]*\w\.py\b", text_of(page))))
    assert [name for name in named if not any(ROOT.glob(name))] == []


@pytest.mark.parametrize("page", PAGES)
def test_directories_that_a_page_names_exist(page):
    top = {path.name for path in ROOT.iterdir() if path.is_dir()}
    named = [name for name in CODE.findall(prose_of(page)) if re.fullmatch(r"[\w./-]+/", name)]
    ours = [name for name in named if name.split("/")[0] in top]
    assert [name for name in ours if not (ROOT / name).is_dir()] == []


@pytest.mark.parametrize("page", PAGES)
def test_classes_that_a_page_names_exist(page):
    """A name in backticks is one of a class when it is made of capitalised words."""
    words = CODE.findall(prose_of(page))
    named = {word for word in words if re.fullmatch(r"([A-Z][a-z]+){2,}", word)}
    assert named - classes() == set()


@pytest.mark.parametrize("page", PAGES)
def test_links_within_the_documentation_lead_somewhere(page):
    links = LINK.findall(prose_of(page))
    assert [link for link in links if not leads_somewhere(page, link)] == []


def test_the_map_of_the_source_names_every_package():
    rows = re.findall(r"^\| `([\w/]+)/` \|", text_of("docs/design/source-tree.md"), re.MULTILINE)
    assert set(DIRECTORIES) - {""} - set(rows) == set()


def test_the_contents_list_every_page():
    listed = {f"docs/{link}" for link in LINK.findall(text_of("docs/index.md"))}
    assert set(PAGES) - listed == {"README.md", "docs/index.md"}


def test_pages_and_sections_that_the_source_names_exist():
    """Excuses name their section without ``docs/``, which the report adds."""
    files = [ROOT / name for name in modules()]
    files += [*ROOT.glob("deploy/monitoring/*.yml"), *ROOT.glob("deploy/kubernetes/chart/**/*.*")]
    reference = re.compile(r'(?:docs/|"(?=(?:guide|recipes|reference|spec)/))([\w/-]+\.md[#\w-]*)')
    named = {link for path in files for link in reference.findall(path.read_text())}
    named.discard("index.md#part")  # made up by the tests of the report
    assert {link for link in named if not leads_somewhere("docs/index.md", link)} == set()


@pytest.mark.parametrize(("pages", "words_max"), [(GUIDE, 18_000), (["README.md"], 900)])
def test_the_guide_and_the_readme_stay_short(pages, words_max):
    """Words are counted as by ``wc -w``. Rare cases belong in ``docs/spec/``."""
    assert 0 < sum(len(text_of(page).split()) for page in pages) <= words_max


@pytest.mark.parametrize("page", GUIDE)
def test_each_command_of_the_guide_has_a_test(page):
    for step in steps_of(page):
        assert bool(step.host) == (SEVERAL_MACHINES in step.comments), step.command
        for test in RUN_BY.findall(" ".join(step.comments)):
            assert page.removeprefix("docs/") in text_of(test)


def test_troubleshooting_quotes_real_messages():
    """A quotation is the text of an errno, or each of its fixed parts is in a string of the
    product. The page also names only health checks that exist."""
    page = text_of("docs/guide/troubleshooting.md")
    strings = "\0".join(
        node.value
        for name in product()
        for node in nodes(name)
        if isinstance(node, ast.Constant) and isinstance(node.value, str)
    )
    quoted = set(re.findall(r"^> (.*)", page, re.MULTILINE)) - set(map(os.strerror, errorcode))
    parts = {part.strip() for message in quoted for part in message.split("…")}
    assert quoted
    assert {part for part in parts if part not in strings} == set()
    checks = set(re.findall(r"`([A-Z]+_[A-Z_]+)`", page))
    assert checks - set(CODE.findall(text_of("docs/reference/health-checks.md"))) == set()
