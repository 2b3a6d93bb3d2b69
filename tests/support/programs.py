"""Find the programs that some tests need, but that pip cannot install."""

import os
import shutil
from typing import NoReturn

import pytest


def skip_or_fail(reason: str) -> NoReturn:
    """Skip a test because the machine lacks something. In CI, fail instead, so that a pass covers every test."""
    if os.environ.get("CI", "").lower() in ("1", "true"):
        pytest.fail(reason, pytrace=False)
    pytest.skip(reason)


def require_program(*names: str, package: str) -> str:
    """Return the path of the first of these programs that is installed, or else call `skip_or_fail`."""
    for name in names:
        if path := shutil.which(name) or shutil.which(name, path="/usr/sbin"):
            return path
    skip_or_fail(f"The package {package} is not installed.")
