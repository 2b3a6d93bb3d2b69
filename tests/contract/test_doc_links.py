"""The Markdown files can be read in a repository browser, and every reference to one leads somewhere."""

import re
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
DOCS = ROOT / "docs"
FOLDERS = [ROOT / name for name in ("deadletters", "deploy", "docs", "queues", "templates", "tests")]
PAGES = sorted([*ROOT.glob("*.md"), *(path for folder in FOLDERS for path in folder.rglob("*.md"))])
each_page = pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))


def read_prose(page: Path) -> str:
    """Return a page without its code blocks."""
    return re.sub(r"^ *```.*?^ *```", "", page.read_text(), flags=re.MULTILINE | re.DOTALL)


def list_links(page: Path) -> list[tuple[Path, str]]:
    """Return the file and the anchor of each link or image that is not a URL."""
    targets = re.findall(r"\]\((?!\w+:)([^)#]*)#?([^)]*)\)", re.sub(r"`[^`\n]*`", "", read_prose(page)))
    return [((page.parent / name).resolve() if name else page, anchor) for name, anchor in targets]


def list_anchors(page: Path) -> set[str]:
    """Return the anchors that GitHub gives to the headings. `make lint` checks those of MkDocs."""
    headings = re.findall(r"^#+ (.*)", read_prose(page), re.MULTILINE)
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


@each_page
def test_links_lead_somewhere(page):
    links = list_links(page)

    assert [path for path, _ in links if not path.exists()] == []
    assert [(path, anchor) for path, anchor in links if anchor and anchor not in list_anchors(path)] == []


@each_page
def test_page_has_no_syntax_that_only_mkdocs_renders(page):
    prose = re.sub(r"`[^`\n]*`", "", read_prose(page))

    assert re.findall(r"^ *(?:!!!|\?\?\?|:::|===|--8<--) .*|\]\[[\w.]*\]", prose, re.MULTILINE) == []


def test_index_links_every_page():
    index = DOCS / "index.md"

    assert set(DOCS.rglob("*.md")) - {path for path, _ in list_links(index)} == {index}


def test_code_names_only_pages_that_exist():
    sources = [
        path for folder in FOLDERS for path in folder.rglob("*") if path.suffix in {".html", ".py", ".sql", ".yaml"}
    ]
    named = {name for path in sources for name in re.findall(r"\bdocs/[\w/-]+\.md", path.read_text())}

    assert named
    assert {name for name in named if not (ROOT / name).exists()} == set()
