"""Submit the form for a policy, on the Policies page or in the admin."""

from typing import Any

from django.test import Client

from tests.support.html import get_form_data, select

FORM = "#policy-form, #recoverypolicy_form"


def post(client: Client, url: str, **values: Any) -> Any:
    """Open the policy form at `url`, change the fields in `values`, submit it once, and return the response."""
    return client.post(url, get_form_data(client.get(url), FORM) | values)


def submit(client: Client, url: str, **values: Any) -> Any:
    """Submit the policy form like `post`. If the response asks the user to review the change, confirm it."""
    response = post(client, url, **values)
    if response.status_code == 200 and select(response, "#policy-review"):
        return client.post(url, get_form_data(response, FORM))
    return response
