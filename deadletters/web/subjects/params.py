"""Read a subject from a URL, and build the URLs of a subject.

A subject's type and id are query parameters, because a path cannot hold arbitrary text such as "..".
"""

from urllib.parse import urlencode

from django import forms
from django.http import Http404, HttpRequest
from django.urls import reverse

from queues.masking.text import mask_subject

MAX_NAME_LENGTH = 1_000


class SubjectParams(forms.Form):
    """The query parameters that identify a subject."""

    type = forms.CharField(max_length=MAX_NAME_LENGTH, strip=False)
    id = forms.CharField(max_length=MAX_NAME_LENGTH, strip=False, required=False)


def get_subject_or_404(request: HttpRequest) -> tuple[str, str]:
    """Return the subject's type and id from the query string. The subject does not need to have any letters.

    Raises:
        Http404: The parameters are invalid, or the id is a secret that pages mask.
    """
    params = SubjectParams(request.GET)
    if not params.is_valid():
        raise Http404
    subject_type = params.cleaned_data["type"]
    subject_id = params.cleaned_data["id"]
    # A page for a secret id would display the id and confirm a correct guess.
    if mask_subject(subject_type, subject_id) != subject_id:
        raise Http404
    return subject_type, subject_id


def build_subject_url(url_name: str, subject_type: str, subject_id: str) -> str:
    """Return the URL of one of the views about a subject. `url_name` has no namespace, as in "subject_detail"."""
    path = reverse(f"deadletters:{url_name}")
    query = urlencode({"type": subject_type, "id": subject_id})
    return f"{path}?{query}"
