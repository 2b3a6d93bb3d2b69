"""Derive the texts that describe a failure group, such as its title, from the error of one of its letters.

That letter is the group's sample. Its error is masked first, and the resulting `FIELDS` are stored on the group,
together with the version of the masking rules (`rules_version`). When the rules change, the fields become stale, and
must be derived again before they are shown.

Workers derive stale fields again and save them. A web request passes `in_request=True` instead, which limits the work
of masking, and keeps the result only in memory.
"""

from django.db.models import Exists, OuterRef
from django.db.models.functions import Left

from deadletters.contents.errors.error_lines import get_error_line
from deadletters.contents.errors.fingerprints import MAX_TITLE_LENGTH, compute_fingerprint
from deadletters.contents.payloads.letters import MAX_FIELD_LENGTH, get_view_version
from deadletters.contents.payloads.page_errors import ERROR_START, hide_in_letter_error
from deadletters.contents.payloads.secrets import hide_secrets
from deadletters.models import DeadLetter, FailureGroup, Occurrence
from queues.core.outcomes import FailureReason
from queues.masking.text import mask_and_truncate, mask_text

FIELDS = ("title", "pattern", "location", "sample_message", "sample_line")
MAX_SAMPLE_LENGTH = 500
MAX_LENGTH_IN_REQUEST = 16_000
"""The maximum number of characters of a sample's error that are masked during a web request."""
_OUTCOMES = ("Terminal", "Delay")
"""Handlers raise these exceptions to control retries, so their class names would make uninformative titles."""
_WHOLE_ERROR = Left("error_text", 2 * MAX_FIELD_LENGTH)


def described(group: FailureGroup) -> FailureGroup:
    """Return the group, ready for display. A missing or outdated title and error are first derived in memory."""
    refresh(group, in_request=True)
    return group


def group_title(group: FailureGroup) -> str:
    """Return a group's masked title."""
    return mask_text(described(group).title)


def refresh(group: FailureGroup, *, in_request: bool = False) -> None:
    """Update a group's title and other descriptive `FIELDS` if they are missing, or the masking rules have changed.

    The group is not saved. See `describe` for `in_request`.
    """
    if not group.title:
        describe(group, in_request=in_request)
    elif group.rules_version != get_view_version():
        # The sample letter may have failed with another error since, and then belongs to another group. In that case,
        # use an earlier occurrence of the letter that belongs to this group.
        fingerprint = {"fingerprint": OuterRef("error_fingerprint"), "version": OuterRef("error_fingerprint_version")}
        is_in_group = Exists(group.fingerprints.filter(**fingerprint))
        columns = (ERROR_START if in_request else _WHOLE_ERROR, "cause", "failure_reason")
        letters = DeadLetter.objects.filter(is_in_group, pk__in=[group.sample_letter_id])  # type: ignore[misc]
        occurrences = Occurrence.objects.filter(is_in_group, dead_letter__in=[group.sample_letter_id])
        earlier_failures = occurrences.order_by("number")
        sample = letters.values_list(*columns).first() or earlier_failures.values_list(*columns).first()
        if sample:
            _describe_error(group, sample, in_request=in_request)
        else:  # The original error is gone, so mask the stored fields again.
            for name in FIELDS:
                if text := getattr(group, name):
                    setattr(group, name, mask_text(text))
            group.rules_version = get_view_version()


def describe(group: FailureGroup, *, in_request: bool = False) -> None:
    """Set a group's `FIELDS` and `rules_version` from the error of its sample letter. Does not save the group.

    Pass `in_request=True` during a web request. A large payload is then not read, so its secrets are unknown and a
    notice may replace the error. Do not save the group in that case.
    """
    letters = DeadLetter.objects.filter(pk__in=[group.sample_letter_id])  # type: ignore[misc]
    error_column = ERROR_START if in_request else _WHOLE_ERROR
    sample = letters.values_list(error_column, "cause", "failure_reason").first()
    # If the sample letter has been deleted, use the error line that the group has stored.
    _describe_error(group, sample or (group.sample_line, "", FailureReason.UNKNOWN), in_request=in_request)


def _describe_error(group: FailureGroup, sample: tuple[str | None, str | None, int], *, in_request: bool) -> None:
    """Mask a sample's error and set the group's `FIELDS` from it. `sample` is (error text, cause, failure reason)."""
    text, cause, reason = sample
    if text and group.sample_letter_id:
        hide = hide_in_letter_error if in_request else hide_secrets
        text = hide(group.sample_letter_id, text)
    if text:
        max_length = MAX_LENGTH_IN_REQUEST if in_request else MAX_FIELD_LENGTH
        text = mask_and_truncate(text, max_length)
    describe_masked_error(group, text, cause, reason)


def describe_masked_error(group: FailureGroup, text: str | None, cause: str | None, reason: int) -> None:
    """Set a group's `FIELDS` and `rules_version` from its sample's error, which the caller has already masked."""
    error = compute_fingerprint(text, cause=cause or "", reason=reason)
    # The pattern is the message with its variable parts replaced. `error.title` is that pattern if the error has no
    # exception type. Use the real message as the title then, because it is easier to read.
    is_pattern = error.message and error.title == error.pattern[:MAX_TITLE_LENGTH]
    is_outcome = error.message and error.error_class in _OUTCOMES
    group.title = error.message[:MAX_TITLE_LENGTH] if is_pattern or is_outcome else error.title
    group.pattern = error.pattern
    group.location = error.location
    group.sample_message = error.message[:MAX_SAMPLE_LENGTH]
    group.sample_line = get_error_line(text)
    group.rules_version = get_view_version()
