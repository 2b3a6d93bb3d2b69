"""Build the client's wheel, and install it without a network where nothing else of this project can be imported."""

import subprocess
import sys
import sysconfig
import venv
import zipfile
from importlib.metadata import Distribution, PathDistribution, distribution
from pathlib import Path

from packaging.requirements import Requirement

CLIENT = Path(__file__).parents[2] / "deadletters" / "client"
OLDEST_RELEASE = "34b8d872"
"""The commit of version 0.3.0."""


def build_client_wheel(directory: Path, source: str | Path = CLIENT) -> Path:
    """Build from a path or a URL that `pip install` accepts."""
    options = ["--quiet", "--no-index", "--no-deps", "--no-build-isolation", "--no-cache-dir", "--wheel-dir", directory]
    subprocess.run([sys.executable, "-m", "pip", "wheel", *options, source], check=True)
    (wheel,) = directory.glob("*.whl")
    return wheel


def read_files(wheel: Path) -> dict[str, bytes]:
    """Return the contents of a wheel by path, without its metadata."""
    with zipfile.ZipFile(wheel) as archive:
        return {name: archive.read(name) for name in archive.namelist() if ".dist-info/" not in name}


def read_distribution(wheel: Path) -> Distribution:
    (directory,) = [path for path in zipfile.Path(wheel).iterdir() if path.name.endswith(".dist-info")]
    return PathDistribution(directory)


def create_environment(directory: Path, wheel: Path | None, *packages: str) -> Path:
    """Create a virtual environment with a wheel, some packages and their requirements. Return its Python.

    The packages are links to those of the test's own environment.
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
