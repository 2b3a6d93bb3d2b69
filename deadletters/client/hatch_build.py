"""Choose the files of the client's distribution, some of which are outside this directory.

The full distribution contains the same modules. If both installed them at the same paths, uninstalling one would break
the other. So the client's copy goes into `deadletters_client/`, which `deadletters_client.pth` adds to `sys.path`.
That entry follows `site-packages`, so the full distribution wins if both are installed.

The full distribution cannot require this one instead. Installing it from a clone would then ask an index for the
client, and an upgrade would delete the client's new files, which belong to the full distribution of version 0.3.0.
"""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

TARGET = Path("deadletters_client", "deadletters")
BUILD_SCRIPTS = {"build_version.py", "hatch_build.py"}


class ClientFilesHook(BuildHookInterface[Any]):
    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        if version == "editable":  # `dev-mode-dirs` points at the checkout.
            return
        root = Path(self.root)
        is_sdist = (root / "PKG-INFO").exists()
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
