"""Find out what a set of letters has in common, such as one country, tenant or build, as a clue to the cause.

`get_report` takes a *sample* of the letters that match a filter, and compares it with a *baseline* of letters that do
not match. The baseline consists of other dead letters, because successful messages are deleted from their queue.

Each letter is described by a set of *attributes* (see `contents.payloads.attributes`). These are strings:

- `payload.country=CH`: The field has this value. Headers, the build and the subjects are fields too.
- `payload.country`: The field is present.
- `!payload.country`: The field is missing.

A *finding* is an attribute that is significantly more frequent in the sample than in the baseline.

A variable or a value of `attributed()` exists only where its code has run, so having one means nothing. Such a value is
compared only with the letters that have the same field. A variable is never compared, and is reported if it is shared.
"""

import re
from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from math import comb
from uuid import UUID

from django.db.models import Q, QuerySet

from deadletters.base.filters import LetterFilter
from deadletters.contents.payloads.attributes import (
    DETAIL,
    IN_STATEMENT,
    MAX_ATTRIBUTE_LENGTH,
    MISSING,
    ROOTS,
    VARIABLE,
)
from deadletters.contents.payloads.celery_tasks import PROTOCOL_HEADERS
from deadletters.letters.queries import keyset, listing
from deadletters.letters.search_index import get_current_entries
from deadletters.models import DeadLetter, DeadLetterSubject
from deadletters.models.subjects import IS_AMONG_FIRST
from queues.masking.text import mask_subject, mask_text

SAMPLE_SIZE = 200
MIN_SAMPLE_SIZE = 5
MIN_BASELINE_SIZE = 10
SCAN_LIMIT = 2_000
"""The number of newest letters from which a sample or a baseline is drawn."""
MAX_FINDINGS = 5
MIN_VISIBLE = 3

SIGNIFICANCE = 0.001
"""The accepted probability that a comparison reports a finding that is due to chance alone."""
MIN_EFFECT = 0.2
"""The smallest `CommonAttribute.effect` that is reported."""
MIN_SHARED = 0.9
"""The fraction of the sample that must have a value for it to be listed in `AttributeComparison.shared`."""

_NESTING = re.compile(r"[.\[]")


@dataclass(frozen=True, kw_only=True)
class CommonAttribute:
    """An attribute, such as `payload.country=CH`, and how frequent it is in the sample and in the baseline.

    `count` of the `total` sampled letters have the attribute, and so do `baseline_count` of the `baseline_total`
    letters in the baseline, which is the set of other letters that the sample is compared with.
    """

    attribute: str
    count: int
    total: int
    baseline_count: int = 0
    baseline_total: int = 0

    @property
    def field(self) -> str:
        return self.attribute.removeprefix(MISSING).partition("=")[0]

    @property
    def value(self) -> str:
        """The field's value, or "" if the attribute is about the field being present or missing."""
        return self.attribute.partition("=")[2]

    @property
    def is_missing(self) -> bool:
        return self.attribute.startswith(MISSING)

    @property
    def function(self) -> str:
        """The function that has the variable, or "" if the attribute is not a variable."""
        return self.field.split(".")[1] if self.field.startswith(VARIABLE) else ""

    @property
    def variable_depth(self) -> int:
        """1 for a variable, more for its members, and 0 for any other attribute."""
        return len(_NESTING.findall(self.field)) - 1 if self.function else 0

    @property
    def share(self) -> float:
        """The fraction of the sampled letters that have the attribute."""
        return self.count / self.total

    @property
    def baseline_share(self) -> float:
        return self.baseline_count / self.baseline_total

    @property
    def effect(self) -> float:
        """The fraction of the sample that has the attribute, minus the fraction of the baseline that has it.

        A build is weaker evidence, because letters from different periods have different builds anyway. So the result
        is halved if the attribute is a build.
        """
        difference = self.share - self.baseline_share
        return difference / 2 if self.field == "build" else difference

    @property
    def terms(self) -> dict[str, str]:
        """The `LetterFilter` parameter that selects the letters with this attribute."""
        name = {"build": "generation", "subject": "subject"}.get(self.field)
        return {name: self.value} if name else {"attribute": self.attribute}

    def get_p_value(self) -> float:
        """Return the probability that the sample's `count` is this high by chance (Fisher's exact test, one-sided)."""
        letters = self.total + self.baseline_total
        matches = self.count + self.baseline_count
        outcomes = range(self.count, min(self.total, matches) + 1)
        ways = sum(comb(matches, count) * comb(letters - matches, self.total - count) for count in outcomes)
        return ways / comb(letters, self.total)


@dataclass(frozen=True, kw_only=True)
class AttributeComparison:
    """The result of comparing a sample of the letters that match a filter with a baseline of other letters.

    Attributes:
        message_type: The type of the sampled letters, which is the most common type among the matching letters.
        has_other_types: Letters of other types matched too, and were left out.
        is_partial: The sample does not have every matching letter.
        skipped: The number of letters left out of the sample because they are too large or not indexed yet.
        is_same_type: True if the baseline letters have `message_type` too. False if they have other types.
        statement: The variables of the failing statement that have one value in nearly all sampled letters.
        findings: The attributes that are significantly more frequent in the sample, largest difference first.
        shared: Values that nearly all sampled letters have, but that could not be tested, because too few baseline
            letters have the field.
    """

    message_type: str = ""
    has_other_types: bool = False
    sample_size: int = 0
    is_partial: bool = False
    skipped: int = 0
    baseline_size: int = 0
    is_same_type: bool = False
    statement: Sequence[CommonAttribute] = ()
    findings: Sequence[CommonAttribute] = ()
    shared: Sequence[CommonAttribute] = ()

    @property
    def is_too_small(self) -> bool:
        return self.sample_size < MIN_SAMPLE_SIZE

    @property
    def visible(self) -> list[CommonAttribute]:
        """The attributes that a page shows at once. The failing statement cannot push out the strongest finding."""
        return [*self.statement, *self.findings, *self.shared][: max(MIN_VISIBLE, len(self.statement) + 1)]

    @property
    def collapsed(self) -> list[CommonAttribute]:
        return [*self.statement, *self.findings, *self.shared][len(self.visible) :]


def get_report(filters: LetterFilter, *, now: datetime) -> AttributeComparison:
    """Compare the newest letters that match a filter with the newest letters that do not."""
    querysets = listing.get_querysets(filters, now)
    matches = _get_newest(querysets)
    if not matches:
        return AttributeComparison()
    # Types have different fields, so comparing a mixture would mostly find differences between the types.
    types = Counter(message_type for _, message_type in matches)
    message_type, _count = types.most_common(1)[0]
    sample_ids = [pk for pk, letter_type in matches if letter_type == message_type][:SAMPLE_SIZE]
    sample = _load_attributes(sample_ids)
    report = AttributeComparison(
        message_type=message_type,
        has_other_types=len(types) > 1,
        sample_size=len(sample),
        is_partial=len(sample) < len(matches),
        skipped=len(sample_ids) - len(sample),
    )
    if report.is_too_small:
        return report

    # From here on, `querysets` holds the letters that must stay out of the baseline. It ignores the filter's status:
    # if the filter selects a group's open letters, the group's recovered letters failed for the same reason.
    # A filter that has only a status keeps it, because an empty filter would leave no letters for the baseline.
    if filters.status and len(filters.terms) > 1:
        querysets = listing.get_querysets(replace(filters, status=""), now)
    # Draw the baseline from letters of the sample's type. If there are too few, use letters of other types.
    same_type = _get_newest(listing.get_querysets(LetterFilter(type=message_type), now))
    candidates = [pk for pk, letter_type in same_type if letter_type == message_type]
    baseline = _load_attributes(_take_non_matching(candidates, querysets))
    is_same_type = len(baseline) >= MIN_BASELINE_SIZE
    if not is_same_type:
        newest = _get_newest([DeadLetter.objects.newest_first()])
        candidates = [pk for pk, letter_type in newest if letter_type != message_type]
        baseline = _load_attributes(_take_non_matching(candidates, querysets))
        if len(baseline) < MIN_BASELINE_SIZE:
            baseline = []

    findings, shared = compare(sample, baseline, is_same_type=is_same_type)
    in_statement = {
        attribute for attributes in sample for attribute in attributes if attribute.startswith(IN_STATEMENT)
    }
    statement = [row for row in shared if _is_in_statement(row, in_statement)][:MAX_FINDINGS]
    shared = [row for row in shared if row not in statement]
    if "header.task" in sample[0]:
        # These are Celery tasks, which all have Celery's own headers and many null values. Neither is a clue.
        protocol = {f"header.{name}" for name in PROTOCOL_HEADERS}
        shared = [row for row in shared if row.field.removesuffix("[]") not in protocol and row.value != "null"]
    # Drop the attributes that the filter itself asks for, because every matching letter has them.
    findings = [row for row in findings if not _is_in_filter(row, filters)][:MAX_FINDINGS]
    shared = [row for row in shared if not _is_in_filter(row, filters)][:MAX_FINDINGS]
    statement = [row for row in statement if not _is_in_filter(row, filters)]
    report = replace(report, baseline_size=len(baseline), is_same_type=is_same_type)
    return replace(report, statement=statement, findings=findings, shared=shared)


def _is_in_statement(attribute: CommonAttribute, in_statement: Collection[str]) -> bool:
    """Return True if the attribute is about a variable that `in_statement` names, or about one of its members."""
    name = IN_STATEMENT + attribute.field.removeprefix(VARIABLE)
    return bool(attribute.function) and any(f"{name}.".startswith((f"{each}.", f"{each}[")) for each in in_statement)


def _is_in_filter(attribute: CommonAttribute, filters: LetterFilter) -> bool:
    """Return True if the filter contains the parameter that selects this attribute."""
    return attribute.terms.items() <= filters.terms.items()


def compare(
    sample: Sequence[Collection[str]], baseline: Sequence[Collection[str]], *, is_same_type: bool
) -> tuple[list[CommonAttribute], list[CommonAttribute]]:
    """Find the attributes that are more frequent in a sample of letters than in a baseline.

    Args:
        sample: The attributes of each letter under investigation.
        baseline: The attributes of each letter to compare with.
        is_same_type: Whether both sets have the same message type. Different types have different fields, so if this
            is False, `country=CH` is compared only with the baseline letters that have a `country`.

    Returns:
        Two lists, each with the strongest attribute first. The first has the attributes that are significantly more
        frequent in the sample. The second has those that nearly the whole sample shares, but for which the baseline
        is too small to test them.
    """
    counts, baseline_counts = _count_attributes(sample, baseline, is_same_type=is_same_type)

    tested, shared = [], []
    for attribute, count in counts.items():
        field = attribute.partition("=")[0]
        has_value = "=" in attribute
        # Whether a field is present is compared only within one message type.
        if not has_value and not (is_same_type and _is_in_message(field)):
            continue
        # With other message types, compare only with the baseline letters that have this field. No letter has the bare
        # name of a variable.
        is_comparable = is_same_type and not field.startswith((DETAIL, VARIABLE))
        baseline_total = len(baseline) if is_comparable else baseline_counts[field]
        finding = CommonAttribute(attribute=attribute, count=count, total=len(sample))
        if baseline_total < MIN_BASELINE_SIZE:
            # The baseline is too small for a test. Report the attribute only if nearly the whole sample has it.
            if finding.share >= MIN_SHARED:
                shared.append(finding)
        # An attribute that very few letters have is not tested.
        elif count + baseline_counts[attribute] >= MIN_SAMPLE_SIZE:
            tested.append(replace(finding, baseline_count=baseline_counts[attribute], baseline_total=baseline_total))

    # Bonferroni correction: among hundreds of attributes, some differ by chance.
    threshold = SIGNIFICANCE / max(len(tested), 1)
    findings = [finding for finding in tested if finding.effect >= MIN_EFFECT and finding.get_p_value() < threshold]
    # On a tie, the more informative attribute comes first: `a=1` before `a`, and `!address` before `!address.city`.
    findings.sort(key=lambda row: (-row.effect, not row.value, len(row.field), row.attribute))
    shared.sort(key=lambda row: (-row.count, row.field == "build", row.variable_depth, row.attribute))
    return _prefer_subjects(_prefer_arguments(findings)), _prefer_subjects(_prefer_arguments(shared))


def _is_in_message(field: str) -> bool:
    return field not in ("build", "subject") and not field.startswith((DETAIL, VARIABLE, IN_STATEMENT))


def _count_attributes(
    sample: Sequence[Collection[str]], baseline: Sequence[Collection[str]], *, is_same_type: bool
) -> tuple[Counter[str], Counter[str]]:
    """Return how many letters have each attribute, for the sample and for the baseline.

    If `is_same_type` is True, missing fields are counted too. For example, if a baseline letter has `payload.country`,
    every letter without that field counts towards the attribute `!payload.country`.
    """
    counts = Counter(attribute for attributes in sample for attribute in attributes)
    baseline_counts = Counter(attribute for attributes in baseline for attribute in attributes)
    if is_same_type:
        fields = [name for name in baseline_counts if "=" not in name and _is_in_message(name)]
        for field in fields:
            counts[MISSING + field] = len(sample) - counts[field]
            baseline_counts[MISSING + field] = len(baseline) - baseline_counts[field]
    return counts, baseline_counts


def _prefer_subjects(findings: list[CommonAttribute]) -> list[CommonAttribute]:
    """Remove a finding such as `payload.country=NO` if `subject=country:NO` is found in as many letters."""
    subjects = {(row.value.partition(":")[2], row.count) for row in findings if row.field == "subject"}
    return [
        row
        for row in findings
        if row.field in ("subject", "build") or row.function or (row.value, row.count) not in subjects
    ]


def _prefer_arguments(findings: list[CommonAttribute]) -> list[CommonAttribute]:
    """Remove duplicate findings about a task's arguments.

    An argument appears twice, for example as `arguments.order_id=42` and as `payload.kwargs.order_id=42`. If both
    findings have the same value and the same counts, only the `arguments.` finding is kept.
    """
    named = {(row.value, row.count, row.baseline_count) for row in findings if row.field.startswith("arguments.")}
    return [
        row
        for row in findings
        if not row.field.startswith(("payload[]", "payload.args", "payload.kwargs"))
        or (row.value, row.count, row.baseline_count) not in named
    ]


def _get_newest(querysets: Sequence[QuerySet[DeadLetter]]) -> list[tuple[UUID, str]]:
    """Return the ID and type of the newest `SCAN_LIMIT` letters in disjoint querysets."""
    columns = ("dead_letter_id", "message_type", "dead_lettered_at")
    rows = keyset.merge_newest((letters.values_list(*columns) for letters in querysets), SCAN_LIMIT)
    return [(pk, message_type) for pk, message_type, _failed_at in rows]


def _take_non_matching(letter_ids: Sequence[UUID], querysets: Iterable[QuerySet[DeadLetter]]) -> list[UUID]:
    """Remove the letters that are in any of `querysets` from `letter_ids`, and return up to `SAMPLE_SIZE` IDs."""
    first, *others = (letters.filter(pk__in=letter_ids).values_list("pk", flat=True) for letters in querysets)
    matching_ids = first.union(*others, all=True) if others else first
    excluded = set(matching_ids)
    return [pk for pk in letter_ids if pk not in excluded][:SAMPLE_SIZE]


def _load_attributes(letter_ids: Sequence[UUID]) -> list[set[str]]:
    """Return a set of attributes for each letter, such as `{"payload.country", "payload.country=CH"}`.

    The attributes of the payload and headers come from the search index, so a letter that is not fully indexed is left
    out. The letter's build and subjects are added as attributes, except for values that contain a secret.
    """
    letters = DeadLetter.objects.filter(pk__in=letter_ids)
    # Leave out a letter that is partly hidden or too large (`is_incomplete`). The exception is a letter whose payload
    # is hidden altogether (`payload` is ""), which can still be compared by its headers, build and subjects.
    entries = get_current_entries().filter(Q(is_incomplete=False) | Q(payload=""), pk__in=letter_ids)
    # `ROOTS` are the bare attributes "payload" and "header", which only show that those parts were indexed.
    by_letter = {pk: set(attributes or ()) - ROOTS for pk, attributes in entries.values_list("pk", "attributes")}
    field_values = [(pk, "build", build) for pk, build in letters.values_list("pk", "generation")]
    # `IS_AMONG_FIRST` limits the number of subjects that are read for each letter.
    subjects = DeadLetterSubject.objects.filter(IS_AMONG_FIRST, dead_letter__in=letter_ids)
    field_values += [
        (pk, "subject", f"{subject_type}:{subject_id}")
        for pk, subject_type, subject_id in subjects.values_list("dead_letter_id", "type", "id")
        if ":" not in subject_type and mask_subject(subject_type, subject_id) == subject_id
    ]
    for pk, field, value in field_values:
        # A finding can be used as a filter (see `CommonAttribute.terms`), so its value must be valid in one.
        fits_filter = 0 < len(value) <= MAX_ATTRIBUTE_LENGTH and value == value.strip()
        if pk in by_letter and fits_filter and mask_text(value) == value:
            by_letter[pk] |= {field, f"{field}={value}"}
    return list(by_letter.values())
