"""A Hatch build hook that chooses the files of `deadletters-client`, some of which are outside this directory.

There are two distributions: `deadletters-client`, and the full `deadletters`, which also contains the client's modules.
If both installed these modules at the same paths, uninstalling either would break the other. So `deadletters-client`
installs its copy in `deadletters_client/`, which `deadletters_client.pth` adds to `sys.path`. That entry comes after
`site-packages`, so Python uses the full distribution if both are installed.

The full distribution cannot simply depend on `deadletters-client`, because installing it from a clone would then make
pip look for the client in a package index.
"""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

TARGET = Path("deadletters_client", "deadletters")
BUILD_SCRIPTS = {"build_version.py", "hatch_build.py"}


class ClientFilesHook(BuildHookInterface[Any]):
    """Adds the modules of `deadletters.client` and `deadletters.common` to the build, under `TARGET`."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        if version == "editable":  # No files are needed: `dev-mode-dirs` in pyproject.toml points at the checkout.
            return
        root = Path(self.root)
        is_sdist = (root / "PKG-INFO").exists()
        # An sdist already has the modules under `TARGET`. In a checkout, they are in the parent directory.
        package = root / TARGET if is_sdist else root.parent
        modules = [*_find_modules(package / "client"), *_find_modules(package / "common")]
        for path in [package / "__init__.py", package / "py.typed", *modules]:
            build_data["force_include"][str(path)] = str(TARGET / path.relative_to(package))


def _find_modules(package: Path) -> Iterator[Path]:
    for path in sorted(package.iterdir()):
        if (path / "__init__.py").is_file():
            yield from _find_modules(path)
        elif path.suffix == ".py" and path.name not in BUILD_SCRIPTS:
            yield path
