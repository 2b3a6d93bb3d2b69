"""Render the tables of `docs/reference/lifecycle.md`. To update them, call `update_page()` in `manage.py shell`."""

import re
from collections.abc import Iterable
from pathlib import Path

from deadletters.lifecycle.policies.defaults import DEFAULT_POLICIES
from deadletters.lifecycle.rules import HOLD_REASONS, ITEM_TRANSITIONS, TRANSITIONS, WARNING_RULES, WarningRule
from deadletters.models import Decision, RecoveryPolicy, RecoveryStatus

PAGE = Path(__file__).parents[2] / "docs/reference/lifecycle.md"


def name_status(status: RecoveryStatus) -> str:
    return str(status.label).removesuffix(" (unconfirmed)")


def render_table(head: list[str], rows: Iterable[Iterable[object]]) -> str:
    return "".join(f"| {' | '.join(map(str, row))} |\n" for row in [head, ["---"] * len(head), *rows])


def draw_transitions() -> str:
    """Draw a tree of arrows for each status."""
    lines = []
    for status in RecoveryStatus:
        events: dict[RecoveryStatus, list[str]] = {}
        for row in sorted(TRANSITIONS, key=lambda row: row.to_status):
            if status in row.from_statuses and row.to_status != status:
                events.setdefault(row.to_status, []).append(row.event)
        lines.append(name_status(status))
        for target, names in events.items():
            corner = "└" if target == max(events) else "├"
            lines.append(f"  {corner}─ {', '.join(names) + ' ':─<26}▶ {name_status(target)}")
    return "\n".join(["```text", *lines, "```\n"])


def describe_class(rule: WarningRule) -> str:
    if rule.after_timeout:
        return f"{rule.warning_class.title()}, then {rule.after_timeout.title()}"
    if rule.with_receipts:
        return f"{rule.warning_class.title()}, or {rule.with_receipts.title()} with receipts"
    return rule.warning_class.title()


def render_waits(decisions: Iterable[Decision]) -> str:
    return render_table(
        ["Code", "Kind", "Meaning"], ((f"`{each}`", each.kind.label, each.general_sentence) for each in decisions)
    )


def render_items() -> str:
    rows = (
        (
            ", ".join(f"`{state}`" for state in row.from_states if state != row.to_state),
            f"`{row.to_state}`",
            row.description,
        )
        for row in ITEM_TRANSITIONS
    )
    return render_table(["From", "To", "When"], rows)


def describe_policy(policy: RecoveryPolicy) -> list[object]:
    selectors = [policy.get_cause_display(), policy.get_failure_reason_display() or "any"]
    if not policy.is_automatic:
        return [*selectors, policy.get_mode_display(), ""]
    return [
        *selectors,
        policy.max_recoveries,
        f"{policy.first_delay_seconds // 60} min" if policy.max_recoveries else "",
    ]


def render_page() -> str:
    """Return the page, with current content between each pair of its markers."""
    holds = [Decision.HELD, Decision.GROUP_HELD, *HOLD_REASONS]
    transitions = (
        (f"`{row.event}`", ", ".join(map(name_status, row.from_statuses)), name_status(row.to_status), row.description)
        for row in TRANSITIONS
    )
    warnings = (
        (f"`{code}`", describe_class(rule), rule.meaning, rule.ends_with or "Nothing.")
        for code, rule in WARNING_RULES.items()
    )
    parts = {
        "diagram": draw_transitions(),
        "transitions": render_table(["Event", "From", "To", "When"], transitions),
        "items": render_items(),
        "policies": render_table(
            ["Cause", "Reason", "Limit", "First delay"],
            (describe_policy(RecoveryPolicy(**values)) for values in DEFAULT_POLICIES),
        ),
        "holds": render_waits(holds),
        "waits": render_waits(each for each in Decision if each is not Decision.INACTIVE and each not in holds),
        "warnings": render_table(["Code", "Class", "Meaning", "Ends with"], warnings),
    }
    pattern = r"(?s)(?P<start><!-- generated: (?P<name>\w+) -->\n).*?(?=<!-- end -->)"
    return re.sub(pattern, lambda match: f"{match['start']}\n{parts[match['name']]}\n", PAGE.read_text())


def update_page() -> None:
    PAGE.write_text(render_page())
