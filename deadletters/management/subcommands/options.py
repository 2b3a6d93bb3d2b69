"""Options that several subcommands share, and the functions that read them."""

from argparse import ArgumentParser, ArgumentTypeError, Namespace
from uuid import UUID

from deadletters.base.filters import LetterFilter, ListFilter
from deadletters.management.subcommands.base import UsageError, parse_non_empty
from deadletters.recovery.plan import Duplicates, Plan

# The options that set a field of a recovery `Plan`. An omitted option is None, and the plan keeps its default.
_PLAN_OPTIONS = (
    "canary",
    "ramp",
    "rate",
    "in_flight",
    "stop_failures",
    "stop_share",
    "deadline_seconds",
    "duplicates",
    "ignore_eta",
    "include_held",
    "skip_warned",
    "skip_noted",
    "by_name",
    "by_position",
    "starts_at",
)


def add_comment_option(parser: ArgumentParser, *, required: bool = False) -> None:
    """Add the option `--comment`, for the audit log.

    The services call this value `reason`, but `--reason` is already the filter for a letter's failure reason.
    """
    parser.add_argument("--comment", default="", required=required, help="comment for the audit log")


def add_acknowledge_option(parser: ArgumentParser) -> None:
    parser.add_argument("--acknowledge-warnings", action="store_true", help="also send letters that have warnings")


def add_limit_option(parser: ArgumentParser, *, default: int, maximum: int) -> None:
    parser.add_argument(
        "--limit", type=int, default=default, help=f"number of rows, up to {maximum:,} (default: {default:,})"
    )
    parser.set_defaults(max_limit=maximum)


def get_limit(options: Namespace) -> int:
    """Return `--limit`. Raises UsageError if it is out of range."""
    if not 1 <= options.limit <= options.max_limit:
        raise UsageError(f"--limit must be between 1 and {options.max_limit:,}.")
    return int(options.limit)


def add_filter_options(parser: ArgumentParser, filter_class: type[ListFilter]) -> None:
    """Add an option for each field of a filter class, such as `--status` for the field `status`."""
    group = parser.add_argument_group("filters")
    for name, field in filter_class.get_term_fields().items():
        examples = f" (e.g. {', '.join(field.suggestions[:5])})" if len(field.suggestions) > 1 else ""
        group.add_argument(
            f"--{name.replace('_', '-')}",
            dest=f"filter_{name}",
            metavar=name.upper(),
            type=parse_non_empty,
            help=f"{field.help_text or field.label}{examples}",
        )


def get_filter[FilterT: ListFilter](options: Namespace, filter_class: type[FilterT], *, after: str = "") -> FilterT:
    """Build a filter from the options. Raises ValidationError for invalid values."""
    params = {name: getattr(options, f"filter_{name}") or "" for name in filter_class.get_term_fields()}
    return filter_class.parse({**params, "after": after})


def add_selection_options(parser: ArgumentParser) -> None:
    """Add the three ways to select letters: IDs, `--all` with filters, and `--everything`."""
    parser.add_argument("ids", metavar="ID", nargs="*", type=UUID, help="dead letter IDs")
    parser.add_argument("--all", action="store_true", help="select all letters that match the filters")
    parser.add_argument("--everything", action="store_true", help="select every letter, without filters")
    add_filter_options(parser, LetterFilter)


def get_selection_filter(options: Namespace) -> LetterFilter | None:
    """Return the filter for `--all` or `--everything`, or None if letters are selected by ID.

    Raises:
        UsageError: The selection is missing or ambiguous.
    """
    filters = get_filter(options, LetterFilter)
    if [bool(options.ids), bool(options.all), bool(options.everything)].count(True) != 1:
        raise UsageError("Specify exactly one of: letter IDs, --all with filters, or --everything.")
    if options.all and filters.is_empty:
        raise UsageError("--all requires a filter. Use --everything to select every letter.")
    if not options.all and not filters.is_empty:
        raise UsageError("Filters require --all.")
    return None if options.ids else filters


def add_plan_options(parser: ArgumentParser) -> None:
    """Add an option for each setting of a `Plan`, which controls how fast a recovery run sends and when it stops."""
    default = Plan()
    group = parser.add_argument_group("recovery plan")
    group.add_argument("--canary", type=int, help=f"letters to try first; 0 for none (default: {default.canary})")
    group.add_argument(
        "--ramp", type=float, help=f"letters to send per success; 0 for full speed (default: {default.ramp:g})"
    )
    group.add_argument("--rate", type=float, help="maximum letters per second (default: unlimited)")
    group.add_argument(
        "--in-flight", type=int, help=f"maximum letters awaiting a result (default: {default.in_flight:,})"
    )
    group.add_argument(
        "--stop-failures",
        type=_parse_failure_count,
        help=f"failures required for an automatic stop, or 'never' (default: {default.stop_failures})",
    )
    group.add_argument(
        "--stop-share",
        type=float,
        help=f"failure rate, from 0 to 1, required for an automatic stop (default: {default.stop_share:g})",
    )
    group.add_argument(
        "--deadline-seconds", type=int, help=f"timeout for each letter (default: {default.deadline_seconds:,})"
    )
    group.add_argument(
        "--duplicates",
        choices=Duplicates.values,
        help="send identical calls one at a time (default), concurrently, or only the newest and close the others",
    )
    group.add_argument("--ignore-eta", action="store_true", default=None, help="send tasks now that are due later")
    group.add_argument("--include-held", action="store_true", default=None, help="also recover held letters")
    group.add_argument("--skip-warned", action="store_true", default=None, help="skip letters that have warnings")
    group.add_argument("--skip-noted", action="store_true", default=None, help="skip and hold letters that have notes")
    group.add_argument(
        "--by-name",
        action="store_true",
        default=None,
        help="let refused arguments move so that they keep their names; --dry-run shows both calls",
    )
    group.add_argument(
        "--by-position",
        action="store_true",
        default=None,
        help="override a worker's refusal of a task's arguments, for every letter with the same task and parameters",
    )
    group.add_argument(
        "--starts-at",
        metavar="TIME",
        type=parse_non_empty,
        help="start time, such as 2026-01-31T12:00+00:00 (default: now)",
    )


def has_plan_options(options: Namespace) -> bool:
    """Return True if the user gave an option that only a recovery run supports, such as `--rate` or `--canary`.

    Such an option needs a run even for a single letter. `--ignore-eta` does not count, because it works without a run.
    """
    return any(getattr(options, name) is not None for name in _PLAN_OPTIONS if name != "ignore_eta")


def get_plan(options: Namespace) -> Plan:
    """Build a recovery plan from the options. Raises ValidationError for invalid values."""
    plan_options = {name: getattr(options, name) for name in _PLAN_OPTIONS if getattr(options, name) is not None}
    if plan_options.get("stop_failures") == "never":
        plan_options["stop_failures"] = None
    return Plan.from_json(plan_options)


def _parse_failure_count(text: str) -> int | str:
    try:
        return text if text == "never" else int(text)
    except ValueError as exc:
        raise ArgumentTypeError("must be a number or 'never'") from exc
