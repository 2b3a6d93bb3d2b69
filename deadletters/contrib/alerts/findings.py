"""Turn the findings of an alert rule into notifications.

`summarize` merges findings that would flood a chat, and `build_notification` writes the text. A title begins with an
*action*, which tells the reader whether to act, as in "Action needed. Incident started: KeyError in shop.PlaceOrder".
"""

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime
from hashlib import sha256

from django.conf import settings
from django.urls import NoReverseMatch, reverse

from deadletters.base.urls import build_public_url
from deadletters.common.text import escape_line, excerpt
from deadletters.conf import conf
from deadletters.contrib.alerts.channels import Notification
from deadletters.contrib.alerts.models import AlertRule
from deadletters.letters.queries.sources import get_filter_value
from queues.core.sources import SHORT_NAMES
from queues.masking.text import mask_text

# The values of `Finding.action`. Incidents use these, and `services.ACTIONS` has the actions of the other conditions.
EMERGENCY = "Emergency"
ACTION_NEEDED = "Action needed"
RETRYING = "Retrying automatically"
PAUSED = "Waiting until recovery is resumed"
BLOCKED = "Waiting for an earlier letter"
HELD = "Held or muted"
RESOLVED = "Resolved"
NO_ACTION = "No action needed"
"""For work that is finished. Work that is still being retried gets `RETRYING`."""
SUMMARY = "Daily summary"
WITHOUT_OPERATOR = (RETRYING, PAUSED, BLOCKED, HELD, RESOLVED, NO_ACTION, SUMMARY)
"""The actions that ask nothing of the reader."""
BY_URGENCY = (EMERGENCY, ACTION_NEEDED, *WITHOUT_OPERATOR)
"""The actions, most urgent first. When findings are merged, the most urgent of their actions is kept."""
MAX_SEPARATE = 5
"""If one check of a rule has more than this many findings with the same `topic`, one summary replaces them."""
MAX_TITLE_LENGTH = 200
MAX_TEXT_LENGTH = 1_400
"""Leaves room for the title, the footer and the link within 2,000 characters, the limit of the strictest chats."""


@dataclass(frozen=True, kw_only=True)
class Finding:
    """A problem, or the end of a problem, that an alert rule reports.

    Attributes:
        key: Identifies the problem from one check to the next.
        owner_id: The rule that opened the page `key`, if that can be another rule on the same channel.
        summary: One line that describes the problem, for the title.
        action: The start of the title, which tells the reader whether to act, such as "Action needed" or "Resolved".
        waits: Why held letters wait for an operator, as a sentence for each masked task name. If it is set, the title
            is "Action needed for <tasks>", and `summary` moves to the body.
        detail: Further lines, for the body.
        sample: An example of the error message.
        path, more_paths: The URL paths of the dashboard pages to link to.
        sources: The `source_table` values of the affected letters.
        lanes: The affected lanes, masked.
        topic: A plural noun phrase. `summarize` merges many findings of one topic, as in "12 incidents started".
        counts: The number of letters for each label, such as "recovered" or "held".
        retry_at: When the next retry is due, if known. Shown only with the actions `RETRYING` and `PAUSED`.
        escalates_at: When the incident becomes an emergency if its work is still unfinished. Shown with the same
            actions as `retry_at`.
        is_success: The problem is over. On a pager, this resolves the incident that `key` has opened.
    """

    key: str
    summary: str
    owner_id: int | None = None
    action: str = ""
    waits: Mapping[str, str] = field(default_factory=dict)
    detail: str = ""
    sample: str = ""
    path: str = ""
    more_paths: Sequence[str] = ()
    sources: Sequence[str] = ()
    lanes: Sequence[str] = ()
    topic: str = "alerts"
    counts: Mapping[str, int] = field(default_factory=dict)
    retry_at: datetime | None = None
    escalates_at: datetime | None = None
    is_success: bool = False


def build_path(page: str, *args: object, rule: AlertRule | None = None) -> str:
    """Return the path of the dashboard's URL named `page`, filtered by the source of `rule` if it has one.

    Return "" if this process lacks the dashboard's URLs, because an alert without a link is better than none.
    """
    if not getattr(settings, "ROOT_URLCONF", None):
        return ""
    query = {"source": get_filter_value(rule.source)} if rule and rule.source else None
    try:
        return reverse(f"deadletters:{page}", args=args, query=query)
    except NoReverseMatch:
        return ""


def summarize(findings: Sequence[Finding], *, path: str) -> Iterator[Finding]:
    """Yield the findings in order, but merge those of any topic that has more than `MAX_SEPARATE` findings.

    The merged finding links to `path`, and takes the place of the topic's first finding.
    """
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
    """Return one finding that summarizes several findings of the same topic."""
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
    """Return the notification for a finding: a masked title and body, and a link to the dashboard."""
    title = f"{finding.action}. {finding.summary}"
    lines = [finding.detail, finding.sample]
    if finding.waits:
        title, reasons = _describe_waits(finding.waits)
        lines = [finding.summary, *reasons, *lines]
    elif finding.action in (RETRYING, PAUSED):
        lines.insert(0, _describe_retry(finding))
    text = excerpt(mask_text("\n".join(filter(None, lines))), MAX_TEXT_LENGTH)
    footer = f"Rule: {mask_name(rule.name)}"
    source_tables = [rule.source] if rule.source else finding.sources
    sources = [SHORT_NAMES.get(table, table) for table in source_tables]
    if sources:
        footer += f"\nSource: {excerpt(mask_name(', '.join(sources)), 100)}"
    # Several installations and rules can share a pager, so the key includes the base URL and the rule.
    key = sha256(f"{conf().base_url} {finding.owner_id or rule.pk} {finding.key}".encode()).hexdigest()[:32]
    return Notification(
        title=excerpt(" ".join(mask_text(title).split()), MAX_TITLE_LENGTH),
        body=f"{text}\n\n{footer}".strip(),
        link="\n".join(build_public_url(path) for path in (finding.path, *finding.more_paths) if path),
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
    """Return a notification's title and extra body lines, for tasks whose letters need attention.

    `waits` maps each task to a sentence that gives the reason. If all tasks have the same reason, and the text fits,
    the title gives the tasks and that reason. Otherwise, the title names only the first task, and the body gets one
    line for each reason.
    """
    by_sentence = defaultdict(list)
    for task, sentence in waits.items():
        by_sentence[sentence].append(task)
    # A task is never followed by a colon. Masking would take "reset_password: ..." for a secret, and hide the rest.
    titles = [f"Action needed for {', '.join(tasks)}. {sentence}" for sentence, tasks in by_sentence.items()]
    if len(titles) == 1 and len(titles[0]) <= MAX_TITLE_LENGTH:
        return titles[0], []
    first_task, *other_tasks = waits
    task_summary = f"{first_task} and {len(other_tasks):,} more" if other_tasks else first_task
    reasons = [f"For {', '.join(tasks)}. {sentence}" for sentence, tasks in by_sentence.items()]
    return f"Action needed for {task_summary}", reasons


def mask_name(name: str) -> str:
    """Return a name, such as a message type, masked and on one line."""
    return escape_line(mask_text(name))


def format_time(value: datetime) -> str:
    return f"{value.astimezone(UTC):%Y-%m-%d %H:%M} UTC"


def format_letters(count: int) -> str:
    return "1 letter" if count == 1 else f"{count:,} letters"


def format_counts(counts: Mapping[str, int]) -> str:
    """Return a text such as "12 recovered, 3 held", with the largest count first."""
    return ", ".join(f"{count:,} {name}" for name, count in Counter(counts).most_common() if count)
