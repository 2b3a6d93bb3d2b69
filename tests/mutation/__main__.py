"""Drop random conditions from SQL files, one at a time, and list those whose absence no test notices."""

import argparse
import random
import shlex
import sys
import tempfile
from pathlib import Path

from tests.mutation.conditions import Condition, find_conditions
from tests.mutation.running import ProjectCopy

DEFAULT_PATHS = [Path("queues/sql"), Path("deadletters/lifecycle/sql")]
DEFAULT_TESTS = (
    "tests/db tests/contrib/alerts tests/contrib/api "
    "--ignore=tests/contrib/alerts/test_week.py -m 'not slow or essential'"
)


def draw_conditions(paths: list[Path], count: int, seed: int) -> list[Condition]:
    """Return up to `count` random conditions of the given files and directories."""
    files = set()
    for path in paths:
        files.update(path.rglob("*.sql") if path.is_dir() else [path])
    conditions = [condition for file in sorted(files) for condition in find_conditions(file)]
    random.Random(seed).shuffle(conditions)
    return conditions[:count]


def parse_path(text: str) -> Path:
    """Return a path relative to the project. An absolute one would lead out of the project's copy."""
    path = Path(text).resolve()
    if not (path.exists() and path.is_relative_to(Path.cwd())):
        raise argparse.ArgumentTypeError(f"{text} is not a file or directory of this project.")
    if path.is_relative_to(Path("tests").resolve()) or not (path.is_dir() or path.suffix == ".sql"):
        raise argparse.ArgumentTypeError(f"{text} is not the product's SQL. To name several tests, use --tests 'a b'.")
    return path.relative_to(Path.cwd())


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.mutation", description=__doc__)
    parser.add_argument("paths", nargs="*", type=parse_path, default=DEFAULT_PATHS, help="SQL files or directories")
    parser.add_argument("--draws", type=int, default=20, help="the number of conditions (default: %(default)s)")
    parser.add_argument("--seed", type=int, default=random.randrange(10**6), help="repeats an earlier draw")
    parser.add_argument("--tests", default=DEFAULT_TESTS, help="pytest's arguments, in quotes (default: %(default)s)")
    options = parser.parse_args()
    conditions = draw_conditions(options.paths, max(options.draws, 0), options.seed)
    if not conditions:
        parser.error("There is no condition to drop.")

    print(f"Finding the tests of {len(conditions)} conditions, drawn with --seed {options.seed} ...", flush=True)
    failed_tests = []
    with tempfile.TemporaryDirectory() as directory:
        project = ProjectCopy(Path(directory))
        for condition, tests in project.find_related_tests(conditions, shlex.split(options.tests)).items():
            failed_test = project.find_failing_test(tests, without=condition)
            if failed_test:
                failed_tests.append(failed_test)
                print(f"caught    {condition}\n          by {failed_test}", flush=True)
            else:
                reason = f"all {len(tests)} related tests pass" if tests else "no test has a row that it rejects"
                print(f"SURVIVED  {condition}\n          {reason}", flush=True)
        project.require_passing(sorted(set(failed_tests)))
    print(f"The tests caught {len(failed_tests)} of {len(conditions)} dropped conditions.")


if __name__ == "__main__":
    try:
        main()
    except RuntimeError as error:
        sys.exit(str(error))
