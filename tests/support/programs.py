"""Find the programs that some tests need, but that pip cannot install."""

import os
import shutil
from typing import NoReturn

import pytest


def skip_or_fail(reason: str) -> NoReturn:
    """Skip the test because a dependency is missing. In CI, fail instead, so that no test is skipped unnoticed."""
    if os.environ.get("CI", "").lower() in ("1", "true"):
        pytest.fail(reason, pytrace=False)
    pytest.skip(reason)


def require_program(*names: str, package: str) -> str:
    """Return the path of the first installed program among `names`.

    If none is installed, skip the test (or fail it in CI) with a message that names the system `package` to install.
    """
    for name in names:
        if path := shutil.which(name) or shutil.which(name, path="/usr/sbin"):
            return path
    skip_or_fail(f"The package {package} is not installed.")
