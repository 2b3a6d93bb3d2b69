"""Explain to the operator why a letter is waiting, and what the system will do with it.

A sentence gives no advice about the failure itself, because its cause may be fixed already, or may not be in the code.
Nor does it invite a recovery: a note may forbid one, and the reader may lack the permission.

The input is a `LetterDecision`, here called a *wait*. Its `decision` is the reason for waiting, and its `kind` says
whether automation or an operator ends the wait. Each `Decision` has a `general_sentence`. This module replaces that
with a more specific sentence where it can, for example by naming the policy or quoting a warning. Such a quoted text is
called a *fact*.

Three decisions concern the letter's recovery policy:

- `SCHEDULED`: The policy will send the letter. `sends_left` of its `max_recoveries` remain.
- `EXHAUSTED`: The policy has run out of recoveries, or out of time.
- `MANUAL`: No policy is going to send the letter.

In each case, deploying another build of the code may retry the letter. `deploy_retry` is `ON` if it will. It is
`NO_BUILD` if the build has no name, `TOO_OLD` if the letter is too old, and `OFF` in the remaining cases.

Pages, notifications and the API all show these sentences, either for one letter or after a text such as "3 letters of
shop.send_mail." A sentence must therefore not say "this letter". It must not contain a time either.
"""

from collections.abc import Mapping, Sequence
from typing import Any
from uuid import UUID

from django.utils.translation import gettext, ngettext
from django.utils.translation import gettext_lazy as _

from deadletters.base.labels import display_name
from deadletters.common.text import escape_controls
from deadletters.conf import conf
from deadletters.contents.payloads.page_errors import hide_in_letter_errors
from deadletters.lifecycle.decisions import LetterDecision
from deadletters.lifecycle.pauses import get_paused_sources
from deadletters.models import DeadLetter, Decision, DecisionKind, HoldReason
from deadletters.models.recovery import DeployRetry
from deadletters.schedule import is_recovery_enabled
from queues.db import fetch_all, uuid_array
from queues.masking.text import mask_and_truncate

MAX_QUOTE = 300

QUOTING_SENTENCES: Mapping[tuple[Decision, DecisionKind], Any] = {
    (Decision.HAS_WARNINGS, DecisionKind.NEEDS_ATTENTION): _(
        "Not recovered automatically, because of this warning: “%(fact)s”"
    ),
    (Decision.IN_FLIGHT, DecisionKind.AUTOMATIC): _("Automatic recovery waits because of this warning: “%(fact)s”"),
    (Decision.IN_FLIGHT, DecisionKind.NEEDS_ATTENTION): _(
        "Wait for the task’s result, or recover from the letter’s own page despite this warning: “%(fact)s”"
    ),
    (Decision.REFUSED, DecisionKind.NEEDS_ATTENTION): _(
        "The letter is held, because its recovery was refused: “%(fact)s”"
    ),
    (Decision.INSPECT, DecisionKind.NEEDS_ATTENTION): _(
        "The letter is held, because its last recovery was skipped: “%(fact)s”"
    ),
    (Decision.LINKED_TASK, DecisionKind.NEEDS_ATTENTION): _(
        "No policy recovers the linked task “%(fact)s”, so only a manual recovery sends the task."
    ),
    (Decision.STREAM_BLOCKED, DecisionKind.AUTOMATIC): _(
        "Recovery waits until an earlier letter of “%(fact)s” in the same stream is sent or given up."
    ),
    (Decision.STREAM_BLOCKED, DecisionKind.NEEDS_ATTENTION): _(
        "Recovery waits until an operator recovers or gives up an earlier letter of “%(fact)s” in the same stream."
    ),
}
"""The sentences that quote a stored text, by decision and kind. `_FACTS_SQL` loads that text as `fact`."""

_QUOTING = {decision for decision, _kind in QUOTING_SENTENCES}
_NAMING = (Decision.LINKED_TASK, Decision.STREAM_BLOCKED)
"""The decisions whose fact is a task name. Every other fact is free text, which could quote a letter's secrets."""

# Sentences that come before the main sentence, and say why the system has held the letter.
_HOLD_NOTES: Mapping[str | None, Any] = {
    HoldReason.ERASED: _(
        "One subject was erased, and the letter was kept for another. Edit the payload so that a recovery does not "
        "recreate the erased data."
    ),
    HoldReason.RESTORED: _("The database was restored from a backup."),
    HoldReason.NO_OUTCOME: _("No result of the last recovery has arrived."),
    HoldReason.OLDER_RUN: _("A newer run of the schedule has succeeded, but may not have done this run's work."),
    HoldReason.NEEDS_BUILD: _("A worker could not run the task. Deploying another build to all workers ends the hold."),
}

# Returns the fact to quote for each pair of a letter and its decision:
# - has_warnings, in_flight: the most restrictive warning. The array lists the `WarningClass` values, strictest first.
# - inspect: the reason why the last recovery was skipped.
# - linked_task: a task that the letter's task starts, and that no policy recovers. '*' is an unknown task, so skip it.
# - stream_blocked: the message type of the earlier letter in the stream.
# - refused (the ELSE branch): the reason why the last recovery was refused.
_FACTS_SQL = """
SELECT w.letter_id, w.decision, CASE
       WHEN w.decision IN ('has_warnings', 'in_flight') THEN (
            SELECT text FROM deadletters_get_warnings(w.letter_id) WHERE warning_class <> 'notice'
             ORDER BY array_position(ARRAY['wait', 'person', 'repeat'], warning_class), text LIMIT 1)
       WHEN w.decision = 'inspect' THEN (
            SELECT skip_reason FROM deadletters_occurrences WHERE dead_letter_id = w.letter_id
             ORDER BY number DESC LIMIT 1)
       WHEN w.decision = 'linked_task' THEN (array_remove(deadletters_get_manual_links(w.letter_id), '*'))[1]
       WHEN w.decision = 'stream_blocked' THEN (
            SELECT message_type FROM wh_dead_letters
             WHERE dead_letter_id = (SELECT deadletters_get_earlier_letter(w.letter_id)))
       ELSE (SELECT refusal_text FROM deadletters_get_refusal(w.letter_id)) END AS fact
  FROM unnest(%s::uuid[], %s::text[]) AS w(letter_id, decision)
"""


def describe_waits(decisions: Sequence[LetterDecision], *, for_many: bool = False) -> dict[UUID, str]:
    """Return a masked plain-text explanation of why each letter is waiting, by the letter's ID.

    Most explanations need no query. Some quote a stored text, such as a warning. One query loads all these quotes, and
    further queries hide the letters' secrets in them. With `for_many`, each explanation can stand for several letters.
    """
    # A deploy retries nothing while the recovery schedule is disabled.
    if any(_promises_deploy_retry(wait) for wait in decisions) and not is_recovery_enabled():
        decisions = [wait._replace(deploy_retry=DeployRetry.OFF) for wait in decisions]
    facts = _load_facts([wait for wait in decisions if wait.decision in _QUOTING])
    sentences = {}
    for wait in decisions:
        sentence = _describe(wait, facts.get(wait.letter_id, ""))
        sentences[wait.letter_id] = f"{sentence} {_describe_deploy_retry(wait, for_many=for_many)}".rstrip()
    for letter_id in _list_paused([wait.letter_id for wait in decisions if wait.decision is Decision.MANUAL]):
        sentences[letter_id] = gettext("Not recovered automatically. Nothing is sent while recovery is paused.")
    return sentences


def _list_paused(letter_ids: Sequence[UUID]) -> Sequence[UUID]:
    """Return those of the letters whose source has its recovery paused."""
    if not letter_ids or not (paused := get_paused_sources()):
        return []
    return list(DeadLetter.objects.filter(paused.as_filter(), pk__in=letter_ids).values_list("pk", flat=True))


def _promises_deploy_retry(wait: LetterDecision) -> bool:
    return wait.deploy_retry is DeployRetry.ON and wait.decision in (Decision.MANUAL, Decision.EXHAUSTED)


def _load_facts(waits: Sequence[LetterDecision]) -> dict[UUID, str]:
    """Return the stored text, such as a warning, to quote in each letter's explanation, by the letter's ID.

    Each text is masked and shortened to a single line.
    """
    if not waits:
        return {}
    arguments = [uuid_array([wait.letter_id for wait in waits]), [str(wait.decision) for wait in waits]]
    rows = [row for row in fetch_all(_FACTS_SQL, arguments) if row.fact]
    facts = {row.letter_id: row.fact for row in rows}
    quotes = [(row.letter_id, row.fact) for row in rows if row.decision not in _NAMING]
    if quotes:
        facts |= {letter_id: text for (letter_id, _stored), text in hide_in_letter_errors(quotes).items()}
    return {pk: escape_controls(" ".join(mask_and_truncate(fact, MAX_QUOTE).split())) for pk, fact in facts.items()}


def _describe(wait: LetterDecision, fact: str) -> str:
    """Return the full explanation for one letter: its main sentence, after a remark on any mute or hold."""
    # Muting makes a wait `SUSPENDED`, while `wait.decision.kind` remains the kind that the decision normally has.
    if wait.kind is DecisionKind.SUSPENDED and wait.decision.kind is not DecisionKind.SUSPENDED:
        unmuted_sentence = _describe(wait._replace(kind=wait.decision.kind), fact)
        return gettext("Nobody is asked to act while the group is muted. %(wait)s") % {"wait": unmuted_sentence}
    # These two decisions cover several reasons for which the system holds a letter, so name the reason first.
    if wait.decision in (Decision.INSPECT, Decision.REFUSED) and wait.hold_reason in _HOLD_NOTES:
        return f"{_HOLD_NOTES[wait.hold_reason]} {_describe_decision(wait, fact)}"
    return _describe_decision(wait, fact)


def _describe_decision(wait: LetterDecision, fact: str) -> str:
    """Return the most specific sentence that explains a letter's decision."""
    template = QUOTING_SENTENCES.get((wait.decision, wait.kind))
    if fact and template:
        return str(template % {"fact": fact})
    # A paused run needs attention if it has paused itself, but not if an operator has paused it.
    if wait.decision is Decision.RUN_PAUSED and wait.needs_attention:
        return gettext(
            "The run has paused itself because another failure might not come back as a letter, so check the "
            "consumer, then resume or stop the run."
        )
    # The policy allows automatic recoveries, but has not scheduled any for this letter.
    if wait.decision is Decision.MANUAL and wait.max_recoveries:
        return gettext("No recovery is scheduled, so recover manually, or hold and release to start the policy.")
    # A policy with a limit of 0 recoveries is described like a manual one.
    if wait.decision is Decision.EXHAUSTED and wait.max_recoveries == 0:
        return str(Decision.MANUAL.general_sentence)
    return _describe_policy(wait) or str(wait.decision.general_sentence)


def _describe_deploy_retry(wait: LetterDecision, *, for_many: bool) -> str:
    """Return a sentence that says whether a deploy would try the letter despite its policy, or ""."""
    is_manual = wait.decision is Decision.MANUAL and not wait.max_recoveries
    is_about_policy = is_manual or wait.decision in (Decision.SCHEDULED, Decision.EXHAUSTED)
    if not is_about_policy or wait.deploy_retry is DeployRetry.OFF:
        return ""
    if wait.deploy_retry is DeployRetry.NO_BUILD:
        return gettext("A deploy does not try again, because the build has no name.")
    if wait.deploy_retry is DeployRetry.ON and for_many:
        return gettext("A deploy may try each letter once more.")
    if wait.deploy_retry is DeployRetry.ON:
        return gettext("A deploy may try it once more.")
    days = conf().deploy_retry_days
    assert days is not None
    sentence = ngettext(
        "Deploys no longer try again, because the first failure was more than %(days)s day ago.",
        "Deploys no longer try again, because the first failure was more than %(days)s days ago.",
        days,
    )
    return sentence % {"days": days}


def _describe_policy(wait: LetterDecision) -> str:
    """Return a sentence about the letter's policy and its limit, or "" if the letter waits for another reason."""
    limit = wait.max_recoveries
    if not limit or wait.policy_name is None:
        return ""
    if wait.decision is Decision.SCHEDULED:
        sentence = ngettext(
            "The policy “%(policy)s” will keep trying, up to its limit of %(limit)s recovery.",
            "The policy “%(policy)s” will keep trying, up to its limit of %(limit)s recoveries.",
            limit,
        )
    elif wait.decision is not Decision.EXHAUSTED or (wait.sends_left and not wait.is_near_max_wait):
        # The current policy is not the reason for waiting. Either the decision is unrelated, or an earlier policy has
        # exhausted the letter: the current one still has recoveries (`sends_left`) and time (not `is_near_max_wait`).
        return ""
    elif wait.sends_left:  # The policy has run out of time, rather than out of recoveries.
        sentence = gettext(
            "The policy “%(policy)s” sends no more after a day without success. A manual recovery is still possible."
        )
    else:
        sentence = ngettext(
            "The policy “%(policy)s” has reached its limit of %(limit)s recovery without success. "
            "A manual recovery is still possible.",
            "The policy “%(policy)s” has reached its limit of %(limit)s recoveries without success. "
            "A manual recovery is still possible.",
            limit,
        )
    return sentence % {"policy": display_name(wait.policy_name), "limit": limit}
