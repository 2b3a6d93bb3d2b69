"""Helpers for the views and templates of a host project."""

from django.urls import reverse

from deadletters.common.failures.failure import Subject
from queues.masking.text import mask_subject

MAX_LINKED_SUBJECT_LENGTH = 1_000
"""The limit on the combined length of a subject's type and ID. A longer subject gets no link, to keep URLs short."""


def get_subject_url(subject_type: str, subject_id: object) -> str:
    """Return the URL of the dashboard page that lists the failures of a subject, such as one order.

    This function makes no database query. The page exists even if the subject has no failures, and checks the user's
    permissions itself.

    Args:
        subject_type: A type such as "order".
        subject_id: The value that the handler passes to `Subject`, such as a primary key.

    Returns:
        The path and query string, or "" if the ID is too long or would be masked as a secret.

    Raises:
        NoReverseMatch: The project does not include `deadletters.urls`.
    """
    subject = Subject(subject_type, subject_id)
    is_too_long = len(subject.type) + len(subject.id) > MAX_LINKED_SUBJECT_LENGTH
    if is_too_long or mask_subject(subject.type, subject.id) != subject.id:
        return ""
    return reverse("deadletters:subject_detail", query={"type": subject.type, "id": subject.id})
