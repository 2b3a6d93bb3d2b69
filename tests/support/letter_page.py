"""Submit the forms of a letter's pages."""

from deadletters.web.letters.action_forms import sign_snapshot
from tests.support.urls import get_url


def submit(client, name, letter, *args, headers=None, **data):
    """Post an action from a page that displayed this `letter` instance, even if the stored row has changed since."""
    return client.post(get_url(name, letter, *args), {"snapshot": sign_snapshot(letter), **data}, headers=headers)
