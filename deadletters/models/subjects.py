"""Subjects: the business entities, such as order 42, that a failure is attributed to.

A letter gets its subjects (`DeadLetterSubject`) from the code that failed, or from a `SubjectRule`, which extracts IDs
from the message with a JMESPath expression. `SubjectCount` counts the letters of each subject. To keep concurrent
failures from waiting for one counter row, triggers append `SubjectDelta` rows, which a periodic job adds to the counts.
"""

import math
import re
from fnmatch import fnmatchcase
from functools import lru_cache

import jmespath
from django.contrib.postgres.fields import ArrayField
from django.contrib.postgres.indexes import HashIndex
from django.core.exceptions import ValidationError
from django.db import models
from django.db.models import Q
from django.db.models.functions import Now
from django.utils.translation import gettext_lazy as _
from jmespath.exceptions import ArityError, JMESPathError, UnknownFunctionError

from deadletters.models.letters import DeadLetter
from deadletters.models.search import PENDING
from deadletters.models.statuses import RecoveryStatus
from queues.core.sources import SHORT_NAMES
from queues.masking.text import MASK, mask_subject, mask_text

RULE_POSITION = 1_000_000
"""Divides the values of `DeadLetterSubject.position` into two ranges.

Subjects that the failure itself named have lower positions, and subjects that a `SubjectRule` found have higher ones.
"""
IS_AMONG_FIRST = Q(position__lte=20) | Q(position__range=(RULE_POSITION, RULE_POSITION + 20))
"""Matches about the first 20 subjects in each of those two ranges, which limits the rows that are read per letter."""
MAX_TYPE_LENGTH = 50
MAX_EXPRESSION_LENGTH = 200
MAX_PATTERN_LENGTH = 200
MAX_GROWTH = 256
"""The highest `estimate_growth` that the expression of a `SubjectRule` may have."""


class DeadLetterSubject(models.Model):
    """A subject of a letter, named by one of its failures or found by a `SubjectRule`.

    `subject_key` is a fixed-size hash of `type` and `id`, either of which can be too long to index. If the ID is masked
    in the letter's payload, it is in `secret_id`, and `id` is a stand-in. See `subjects.secret_ids`.
    """

    pk = models.CompositePrimaryKey("dead_letter_id", "position")
    dead_letter = models.ForeignKey(
        DeadLetter, models.CASCADE, db_index=False, db_constraint=False, related_name="subjects"
    )
    position = models.IntegerField()
    type = models.TextField()
    id = models.TextField()
    subject_key = models.UUIDField()
    secret_id = models.TextField(null=True)

    class Meta:
        db_table = "deadletters_subjects"
        required_db_vendor = "postgresql"
        default_permissions = ()
        indexes = [
            # For finding the letters of a subject.
            models.Index(name="deadletters_subjects_key", fields=["subject_key", "dead_letter"]),
            HashIndex(name="deadletters_subjects_secret", fields=["secret_id"], condition=Q(secret_id__isnull=False)),
        ]

    @property
    def real_id(self) -> str:
        """The ID that the failure named. It may be secret, so never show it."""
        return self.secret_id or self.id


class SubjectCount(models.Model):
    """The number of letters (`n`) with a given subject and status, excluding pending `SubjectDelta` rows."""

    pk = models.CompositePrimaryKey("subject_key", "recovery_status")
    subject_key = models.UUIDField()
    recovery_status = models.SmallIntegerField(choices=RecoveryStatus)
    type = models.TextField()
    id = models.TextField()
    masked_id = models.TextField(null=True)  # Searches match this instead of `id`, if `rules_version` is current.
    rules_version = models.TextField(db_default=PENDING)
    n = models.BigIntegerField(db_default=0)
    last_seen_at = models.DateTimeField(db_default=Now())

    class Meta:
        db_table = "deadletters_subject_counts"
        required_db_vendor = "postgresql"
        default_permissions = ()
        indexes = [
            models.Index(name="deadletters_subjects_version", fields=["rules_version"]),
            # For ranking subjects by letter count, overall and within a type.
            models.Index(name="deadletters_subjects_top", fields=["recovery_status", "-n"], condition=Q(n__gt=0)),
            models.Index(
                models.functions.Left("type", 100),
                models.F("recovery_status"),
                models.F("n").desc(),
                name="deadletters_subjects_top_type",
                condition=Q(n__gt=0),
            ),
        ]


class SubjectDelta(models.Model):
    """A pending change (`n`) to a `SubjectCount`. Triggers add these rows, and the periodic roll-up applies them."""

    id = models.BigAutoField(primary_key=True)
    subject_key = models.UUIDField()
    subject_type = models.TextField()
    subject_id = models.TextField()
    recovery_status = models.SmallIntegerField(choices=RecoveryStatus)
    n = models.IntegerField()
    seen_at = models.DateTimeField(null=True)

    class Meta:
        db_table = "deadletters_subject_deltas"
        required_db_vendor = "postgresql"
        default_permissions = ()


def validate_subject_type(subject_type: str) -> None:
    if ":" in subject_type or not subject_type.isprintable():  # Filters separate the type from the ID with a colon.
        raise ValidationError(_("A subject type cannot contain a colon or control characters."), code="invalid")
    if mask_subject(subject_type, "") == MASK:  # Even an empty ID is masked, so the type alone causes the masking.
        raise ValidationError(_("This name stands for a secret, so its values would be masked."), code="secret")


@lru_cache
def estimate_growth(expression: str) -> int:
    """Estimate how many times larger than its input the result of a JMESPath expression can be.

    A short expression can produce a huge result. Each list multiplies the size by its number of elements. For example,
    `[@, @] | [@, @]` makes four copies of the input (`@`). Each call of `to_string()` can double the size by escaping.
    """
    without_indexes = re.sub(r"\[[\d*-]*\]", "", expression)  # Removes `[0]`, `[-1]`, `[*]` and `[]`.
    lists = re.split(r"[\]})]", without_indexes)  # A closing bracket ends a list, an object or a list of arguments.
    list_factor = math.prod(part.count(",") + 1 for part in lists)
    escaping_factor: int = 2 ** expression.count("to_string")
    return list_factor * escaping_factor


def validate_expression(expression: str) -> None:
    """Raise ValidationError if `expression` is not valid JMESPath, or if its result could be too large."""
    if estimate_growth(expression) > MAX_GROWTH:
        raise ValidationError(_("This expression has too many lists and to_string() calls."), code="invalid")
    message = _("This is not a valid JMESPath expression. %(problem)s")
    try:
        compiled = jmespath.compile(expression)
    except (ValueError, RecursionError) as error:
        # Keep only the first line, without the words that introduce a copy of the expression.
        problem = str(error).partition("\n")[0].removesuffix(", for expression:").removesuffix(":")
        raise ValidationError(message, code="invalid", params={"problem": problem}) from None
    try:
        compiled.search({})  # Function calls are checked only when they are evaluated.
    except (UnknownFunctionError, ArityError) as error:
        raise ValidationError(message, code="invalid", params={"problem": error}) from None
    except JMESPathError, TypeError, ValueError, ArithmeticError:
        pass  # The expression fails for the empty test input, but may work with a real message.


class SubjectRule(models.Model):
    """A rule that extracts subject IDs, such as an order ID, from each matching letter with a JMESPath expression.

    `subjects.rules` loads the rules.
    """

    id = models.BigAutoField(primary_key=True)
    subject_type = models.CharField(
        max_length=MAX_TYPE_LENGTH, validators=[validate_subject_type], help_text=_("Such as “order”.")
    )
    expression = models.CharField(
        max_length=MAX_EXPRESSION_LENGTH,
        validators=[validate_expression],
        help_text=_("JMESPath for an ID or a list of IDs, such as arguments.order_id."),
    )
    # The `source_table` of the letters, or a pattern for their source's short name. Empty for all sources.
    source = models.CharField(max_length=200, blank=True, default="")
    message_type = models.CharField(
        max_length=MAX_PATTERN_LENGTH,
        blank=True,
        help_text=_("A type or a task name, or a pattern such as “shop.*”. Leave empty for all types."),
    )

    class Meta:
        db_table = "deadletters_subject_rules"
        required_db_vendor = "postgresql"
        default_permissions = ("add", "change", "delete")
        constraints = [
            models.UniqueConstraint(
                name="deadletters_subject_rules_unique",
                fields=["subject_type", "expression", "source", "message_type"],
                violation_error_message=_("This rule exists already."),
            )
        ]

    def __str__(self) -> str:
        return f"{mask_text(self.expression)} as {mask_text(self.subject_type)}"

    @property
    def sources(self) -> list[str] | None:
        """The sources that the rule covers, or None for all. To change the rule, a user needs permission for them."""
        return [self.source] if self.source else None

    def matches(self, source: str, message_type: str) -> bool:
        # `SHORT_NAMES` has the names of the built-in queues, such as "inbox" for the table "wh_inbox".
        matches_source = self.source in ("", source) or fnmatchcase(SHORT_NAMES.get(source, source), self.source)
        return matches_source and fnmatchcase(message_type, self.message_type or "*")


class SubjectSettings(models.Model):
    """A single row that summarises the Django settings which affect subject rules. SQL cannot read the settings itself.

    Attributes:
        digest: The hash of the SUBJECT_RULES setting, the masking rules and the payload decoders.
        subject_types: The subject types that SUBJECT_RULES defines.
    """

    id = models.BigAutoField(primary_key=True)
    digest = models.TextField(default="")
    subject_types = ArrayField(models.TextField(), default=list)

    class Meta:
        db_table = "deadletters_subject_settings"
        required_db_vendor = "postgresql"
        default_permissions = ()


def select_first_subject(letter_field: str) -> dict[str, models.Subquery]:
    """Return the annotations `first_subject_type` and `first_subject_id` of the letter in `letter_field`."""
    subjects = DeadLetterSubject.objects.filter(dead_letter=models.OuterRef(letter_field)).order_by("position")
    return {f"first_subject_{name}": models.Subquery(subjects.values(name)[:1]) for name in ("type", "id")}
