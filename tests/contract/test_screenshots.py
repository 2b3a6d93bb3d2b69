"""The documentation shows exactly the pictures that `make screenshots` writes."""

import re
from pathlib import Path

from tests.screenshots import IMAGES, PICTURES, ROOT

MAX_BYTES = 450_000


def find_pictures() -> list[tuple[str, Path]]:
    """Return the alt text and the file of each picture in the README and the documentation."""
    return [
        (alt, (page.parent / target).resolve())
        for page in [ROOT / "README.md", *(ROOT / "docs").rglob("*.md")]
        for alt, target in re.findall(r"!\[([^]]*)\]\(([^)]+\.png)\)", page.read_text())
    ]


def test_pages_show_exactly_the_generated_pictures() -> None:
    assert {path for _alt, path in find_pictures()} == {(IMAGES / name).resolve() for name in PICTURES}


def test_exactly_the_generated_pictures_are_stored() -> None:
    assert {path.name for path in IMAGES.glob("*.png")} == set(PICTURES)


def test_every_picture_has_alt_text() -> None:
    assert [path.name for alt, path in find_pictures() if not alt.strip()] == []


def test_pictures_are_small() -> None:
    assert [name for name in PICTURES if (IMAGES / name).stat().st_size > MAX_BYTES] == []
