"""Build the wheel of `deadletters.client`, and install it in an isolated virtual environment, without network access.

The rest of this project cannot be imported in that environment, as in a service that has installed only the client.
"""

import subprocess
import sys
import sysconfig
import venv
import zipfile
from importlib.metadata import Distribution, PathDistribution, distribution
from pathlib import Path

from packaging.requirements import Requirement

CLIENT = Path(__file__).parents[2] / "deadletters" / "client"
OLDEST_RELEASE = "dda14150"
"""The Git commit of version 0.6.0, the oldest release that the compatibility tests use."""


def build_client_wheel(directory: Path, source: str | Path = CLIENT) -> Path:
    """Build the client's wheel in `directory`, and return its path. `source` is a path or URL that pip accepts."""
    options = ["--quiet", "--no-index", "--no-deps", "--no-build-isolation", "--no-cache-dir", "--wheel-dir", directory]
    subprocess.run([sys.executable, "-m", "pip", "wheel", *options, source], check=True)
    (wheel,) = directory.glob("*.whl")
    return wheel


def read_files(wheel: Path) -> dict[str, bytes]:
    """Return `{path: content}` for the files in a wheel, apart from those in its `.dist-info` directory."""
    with zipfile.ZipFile(wheel) as archive:
        return {name: archive.read(name) for name in archive.namelist() if ".dist-info/" not in name}


def read_distribution(wheel: Path) -> Distribution:
    (directory,) = [path for path in zipfile.Path(wheel).iterdir() if path.name.endswith(".dist-info")]
    return PathDistribution(directory)


def create_environment(directory: Path, wheel: Path | None, *packages: str) -> Path:
    """Create a virtual environment with `wheel`, `packages` and their dependencies. Return the path of its Python.

    Nothing is downloaded. The packages and dependencies are symlinks into the environment that runs the tests.
    """
    venv.create(directory, symlinks=True)
    site = Path(sysconfig.get_path("purelib", "venv", {"base": directory}))

    def list_requirements(package: Distribution) -> set[str]:
        requirements = map(Requirement, package.requires or ())
        return {
            requirement.name
            for requirement in requirements
            if not requirement.marker or requirement.marker.evaluate({"extra": ""})
        }

    missing = set(packages)
    linked: set[str] = set()
    if wheel:
        with zipfile.ZipFile(wheel) as archive:
            archive.extractall(site)
        missing |= list_requirements(read_distribution(wheel))
    while missing:
        name = missing.pop()
        linked.add(name)
        package = distribution(name)
        missing |= list_requirements(package) - linked
        top_level_entries = {file.parts[0] for file in package.files} - {"..", "__pycache__"}
        for entry in top_level_entries:
            if not (site / entry).exists():
                (site / entry).symlink_to(package.locate_file(entry))
    return directory / "bin" / "python"
