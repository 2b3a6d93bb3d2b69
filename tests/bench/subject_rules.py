"""Subject rules for the length of one measurement."""

import itertools
from collections.abc import Iterator
from contextlib import contextmanager

from deadletters.models import DeadLetterSubject, SubjectRule

_numbers = itertools.count()


@contextmanager
def use_rules(*expressions: str) -> Iterator[None]:
    """Add a rule for each expression, and check afterwards that each has found a subject."""
    rules = [SubjectRule.objects.create(subject_type=f"bench{next(_numbers)}", expression=each) for each in expressions]
    yield
    assert all(DeadLetterSubject.objects.filter(type=rule.subject_type).exists() for rule in rules)
    SubjectRule.objects.all().delete()
