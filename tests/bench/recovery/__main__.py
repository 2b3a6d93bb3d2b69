"""`make recovery`: recover dead letters in a temporary database while workers are killed."""

from argparse import ArgumentParser

from tests.bench.harness import report_errors, temporary_project


def main() -> None:
    parser = ArgumentParser(prog="python -m tests.bench.recovery", description=__doc__)
    parser.add_argument("--count", type=int, default=100_000, help="number of letters, from 1000 (default: 100000)")
    options = parser.parse_args()
    if options.count < 1_000:
        parser.error("--count must be at least 1000")

    with temporary_project("tests.bench.recovery.settings"):
        from tests.bench.recovery.scenario import run

        report_errors(run(options.count))


if __name__ == "__main__":
    main()
