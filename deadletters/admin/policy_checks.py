"""Find out whether a policy may match nothing, by comparing it with the tasks and failures that have been seen.

Masked names are ignored throughout, because a match would confirm a guess at them.
"""

from collections.abc import Iterable
from difflib import get_close_matches
from functools import partial

from django.db.models import BooleanField, F, Func, Max, Q, QuerySet, Value
from django.db.models.functions import Left

from deadletters.base.display.sections import load_section
from deadletters.base.labels import display_name
from deadletters.lifecycle.policies.decisions import FailureKind
from deadletters.lifecycle.policies.simulate import choose_policies_with
from deadletters.models import DeadLetter, Generation, RecoveryPolicy, SourceWorker, TaskCount
from deadletters.models.letters import TYPE_PREFIX
from queues.core.outcomes import Cause
from queues.core.sources import BROKER, INBOX, SOURCES
from queues.db import fetch_all
from queues.masking.text import mask_text

SAMPLE_SIZE = 500
MAX_BUILDS = 20
_COMMON_CAUSES = ("", Cause.IMPORTED, Cause.ATTEMPTS_EXHAUSTED)


def find_doubt(policy: RecoveryPolicy) -> str:
    """Return why a valid policy, which need not be saved, may match no letter, or ""."""
    doubt = load_section("policy check", partial(_find_doubt, policy)).value
    return "The search for a matching letter did not finish. Check the spelling." if doubt is None else doubt


def _find_doubt(policy: RecoveryPolicy) -> str:
    letters = _select_letters(policy)
    kinds = _list_kinds(letters)
    if policy.message_type and not kinds and not _is_known_type(policy):
        place = "this source" if policy.source else "any source"
        return f"No task or message type “{display_name(policy.message_type)}” has been seen in {place}."

    error = {name: value for name in ("error_class", "error_code") if (value := getattr(policy, name))}
    letters = letters.filter(**error)
    if error and not _list_kinds(letters):
        return _describe_unseen_error(policy, kinds)

    if policy.cause:
        letters = letters.filter(Q(cause__in=["", policy.cause]) | Q(cause=None))
    if policy.failure_reason is not None:
        letters = letters.filter(failure_reason=policy.failure_reason)
    matches = _list_kinds(letters)
    is_narrow = error or policy.failure_reason is not None or policy.cause not in _COMMON_CAUSES
    # Without a source, even a common cause can be the wrong one for a type.
    if not matches and (is_narrow or (kinds and policy.message_type and not policy.source)):
        return "No letter has had this cause and reason together with the other values."

    parsed = [kind for kind in matches if kind.error_class is not None]
    winners = choose_policies_with(policy, parsed or _imagine_kinds(policy))
    if any(winner is policy for winner in winners):
        return ""
    names = ", ".join(f"“{display_name(winner.name)}”" for winner in winners)
    return f"For every matching failure that was checked, another policy takes precedence: {names}."


def _select_letters(policy: RecoveryPolicy) -> QuerySet[DeadLetter]:
    """Return the letters of a policy's source and type, newest first."""
    letters = DeadLetter.objects.newest_first().filter(_matches_type("message_type", policy))
    if policy.source:
        letters = letters.filter(source_table__in=[INBOX, BROKER] if policy.source == INBOX else [policy.source])
    if policy.message_type and "*" not in policy.message_type:  # For the index.
        return letters.alias(prefix=Left("message_type", TYPE_PREFIX)).filter(prefix=policy.message_type[:TYPE_PREFIX])
    return letters


def _matches_type(column: str, policy: RecoveryPolicy) -> Func:
    return Func(F(column), Value(policy.message_type), function="deadletters_matches_type", output_field=BooleanField())


def _is_unmasked(name: str | None) -> bool:
    return not name or mask_text(name) == name


def _list_kinds(letters: QuerySet[DeadLetter]) -> list[FailureKind]:
    kinds = {FailureKind(**row) for row in letters.values(*FailureKind._fields)[:SAMPLE_SIZE]}
    return [kind for kind in kinds if all(map(_is_unmasked, (kind.message_type, kind.error_class, kind.error_code)))]


def _is_known_type(policy: RecoveryPolicy) -> bool:
    """Return whether a worker has run or registered a task that the policy names."""
    in_source = Q(source=policy.source) if policy.source else Q()
    counts = TaskCount.objects.filter(in_source, _matches_type("task", policy))
    names = set(counts.values_list("task", flat=True)[:SAMPLE_SIZE])
    variants = SourceWorker.objects.filter(in_source).values("routes_hash").annotate(newest=Max("pk"))
    workers = SourceWorker.objects.filter(pk__in=variants.order_by("-newest").values("newest")[:MAX_BUILDS])
    names.update(*workers.values_list("routes", flat=True))
    if policy.source in ("", *SOURCES):
        builds = Generation.objects.filter(source="").order_by("-last_seen_at")
        names.update(*builds.values_list("types", flat=True)[:MAX_BUILDS])
    sql = "SELECT name FROM unnest(%s::text[]) AS name WHERE deadletters_matches_type(name, %s)"
    return any(_is_unmasked(row.name) for row in fetch_all(sql, [list(names), policy.message_type]))


def _describe_unseen_error(policy: RecoveryPolicy, kinds: Iterable[FailureKind]) -> str:
    error = format_error(policy)
    text = (
        f"No letter of this source and type has the error {error}. A class needs its module, and matches no subclass."
    )
    seen = {format_error(kind) for kind in kinds} - {""}
    if closest := get_close_matches(error, seen, cutoff=0):
        text += f" Recent letters have {'; '.join(closest)}."
    return text


def format_error(row: RecoveryPolicy | FailureKind) -> str:
    """Return "class [code]", without the parts that are empty."""
    return f"{row.error_class or ''} [{row.error_code}]".lstrip() if row.error_code else row.error_class or ""


def _imagine_kinds(policy: RecoveryPolicy) -> list[FailureKind]:
    """Return a failure for each possible cause that has only the policy's values, so that few others match it."""
    causes = [cause for cause in Cause if not policy.source or (policy.source in SOURCES) != (cause == Cause.IMPORTED)]
    return [
        FailureKind(
            source_table=policy.source,
            message_type=policy.message_type,
            cause=cause,
            failure_reason=policy.failure_reason,
            error_class=policy.error_class,
            error_code=policy.error_code,
        )
        for cause in causes
        if policy.cause in ("", cause)
    ]
