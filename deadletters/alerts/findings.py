"""What a rule has found, and the notification that says so. Each begins with who has the work now."""

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime
from hashlib import sha256

from deadletters.alerts.channels import Notification
from deadletters.common.text import excerpt
from deadletters.conf import conf
from deadletters.models import AlertRule
from queues.core.sources import SHORT_NAMES
from queues.masking.text import mask_text

EMERGENCY = "Emergency"
ACTION_NEEDED = "Action needed"
RETRYING = "Retrying automatically"
PAUSED = "Waiting until recovery is resumed"
BLOCKED = "Waiting for an earlier letter"
HELD = "Held or muted"
RESOLVED = "Resolved"
NO_ACTION = "No action needed"
"""Only for work that is finished."""
WITHOUT_OPERATOR = (RETRYING, PAUSED, BLOCKED, HELD, RESOLVED, NO_ACTION)
"""The actions that ask nothing of the reader."""
BY_URGENCY = (EMERGENCY, ACTION_NEEDED, *WITHOUT_OPERATOR)
"""A summary takes the first of these actions that any of its findings has."""
MAX_SEPARATE = 5
"""If one check of a rule has more findings of one topic, it sends a summary instead."""
MAX_TITLE_LENGTH = 200
MAX_TEXT_LENGTH = 1_400
"""With the title, the footer and the link, a notification then fits the 2,000 characters of the strictest chats."""


@dataclass(frozen=True, kw_only=True)
class Finding:
    """Something to notify about. `key` identifies it from one check to the next, and `path` is its page.

    Attributes:
        action: What the reader must do, or one of WITHOUT_OPERATOR. It is not shown if there are `waits`.
        waits: The tasks whose letters need attention, each with the sentence that says why. Both are masked.
        sample: An error message.
        lanes: The masked message types, destinations or perspectives, which a summary lists.
        topic: A summary counts the findings with this noun phrase.
        counts: Numbers of letters by what has become of them, which a summary adds up.
        retry_at: With RETRYING, when a retry is due, if that is known.
        escalates_at: With RETRYING or PAUSED, when the incident becomes an emergency if the work is unfinished.
        is_success: Everything has been recovered. For a pager, this resolves `key`.
    """

    key: str
    summary: str
    action: str = ""
    waits: Mapping[str, str] = field(default_factory=dict)
    detail: str = ""
    sample: str = ""
    path: str = ""
    sources: Sequence[str] = ()
    lanes: Sequence[str] = ()
    topic: str = "alerts"
    counts: Mapping[str, int] = field(default_factory=dict)
    retry_at: datetime | None = None
    escalates_at: datetime | None = None
    is_success: bool = False


def summarize(findings: Sequence[Finding], *, path: str) -> Iterator[Finding]:
    """Yield the findings in order, with one summary that links to `path` in place of those whose topic has too many."""
    by_topic = defaultdict(list)
    for finding in findings:
        by_topic[finding.topic].append(finding)
    for finding in findings:
        same_topic = by_topic[finding.topic]
        if len(same_topic) <= MAX_SEPARATE:
            yield finding
        elif finding is same_topic[0]:
            yield _combine(same_topic, path)


def _combine(findings: Sequence[Finding], path: str) -> Finding:
    lines = [*(finding.summary for finding in findings[:MAX_SEPARATE]), "…"]
    if lanes := dict.fromkeys(lane for finding in findings for lane in finding.lanes):
        lines.append(f"Affected: {', '.join(lanes)}")
    actions = {finding.action for finding in findings}
    counts = sum((Counter(finding.counts) for finding in findings), Counter[str]())
    if counts:
        lines.insert(0, f"{format_letters(counts.total())}: {format_counts(counts)}.")
    return Finding(
        key="",
        action=next((action for action in BY_URGENCY if action in actions), findings[0].action),
        waits={task: sentence for finding in findings for task, sentence in finding.waits.items()},
        summary=f"{len(findings):,} {findings[0].topic}",
        detail="\n".join(lines),
        path=path,
        retry_at=min((finding.retry_at for finding in findings if finding.retry_at), default=None),
        escalates_at=min((finding.escalates_at for finding in findings if finding.escalates_at), default=None),
        is_success=all(finding.is_success for finding in findings),
    )


def build_notification(rule: AlertRule, finding: Finding) -> Notification:
    """Return the masked text of a finding, with its sources and a link to its page."""
    title = f"{finding.action}. {finding.summary}"
    lines = [finding.detail, finding.sample]
    if finding.waits:
        title, reasons = _describe_waits(finding.waits)
        lines = [finding.summary, *reasons, *lines]
    elif finding.action in (RETRYING, PAUSED):
        lines.insert(0, _describe_retry(finding))
    text = excerpt(mask_text("\n".join(filter(None, lines))), MAX_TEXT_LENGTH)
    footer = f"Rule: {rule.name}"
    source_tables = [rule.source] if rule.source else finding.sources
    sources = [SHORT_NAMES.get(table, table) for table in source_tables]
    if sources:
        footer += f"\nSource: {excerpt(mask_text(', '.join(sources)), 100)}"
    # Several installations and rules can share a pager.
    key = sha256(f"{conf().base_url} {rule.pk} {finding.key}".encode()).hexdigest()[:32]
    return Notification(
        title=excerpt(" ".join(mask_text(title).split()), MAX_TITLE_LENGTH),
        body=f"{text}\n\n{footer}".strip(),
        link=f"{conf().base_url.rstrip('/')}{finding.path}" if finding.path else "",
        key=f"deadletters-{key}",
        needs_person=bool(finding.waits) or finding.action not in WITHOUT_OPERATOR,
        is_success=finding.is_success,
    )


def _describe_retry(finding: Finding) -> str:
    sentences = []
    if finding.retry_at:
        sentences.append(f"A retry is due at {format_time(finding.retry_at)}.")
    if finding.escalates_at:
        sentences.append(f"Work that is unfinished at {format_time(finding.escalates_at)} will become an emergency.")
    return " ".join(sentences)


def _describe_waits(waits: Mapping[str, str]) -> tuple[str, list[str]]:
    """Return a title that names the tasks and the reason, and the lines that give them if the title has no room."""
    by_sentence = defaultdict(list)
    for task, sentence in waits.items():
        by_sentence[sentence].append(task)
    # No colon follows a task, because the text after a name such as reset_password would then be masked.
    titles = [f"Action needed for {', '.join(tasks)}. {sentence}" for sentence, tasks in by_sentence.items()]
    if len(titles) == 1 and len(titles[0]) <= MAX_TITLE_LENGTH:
        return titles[0], []
    first_task, *other_tasks = waits
    task_summary = f"{first_task} and {len(other_tasks):,} more" if other_tasks else first_task
    reasons = [f"For {', '.join(tasks)}. {sentence}" for sentence, tasks in by_sentence.items()]
    return f"Action needed for {task_summary}", reasons


def format_time(value: datetime) -> str:
    return f"{value.astimezone(UTC):%Y-%m-%d %H:%M} UTC"


def format_letters(count: int) -> str:
    return "1 letter" if count == 1 else f"{count:,} letters"


def format_counts(counts: Mapping[str, int]) -> str:
    return ", ".join(f"{count:,} {name}" for name, count in Counter(counts).most_common() if count)
