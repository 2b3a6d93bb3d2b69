"""Submit the two steps of a bulk action on letters: request the confirmation page, and then confirm it."""

from tests.support.html import get_form_data
from tests.support.urls import get_url


def request_confirmation(client, action="hold", **data):
    return client.post(get_url("bulk_confirm"), {"action": action, **data})


def confirm(client, confirmation, **data):
    """Submit the form in `confirmation`, the response of `request_confirmation`, with `data` entered in its fields."""
    return client.post(get_url("bulk_apply"), {**get_form_data(confirmation, "#bulk-confirm"), **data})
