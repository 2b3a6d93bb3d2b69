"""Submit the forms of a letter's pages."""

from urllib.parse import urlencode

from deadletters.triage.letters.actions import ACTIONS
from deadletters.web.letters.action_forms import describe_state, get_action_digest
from tests.support.urls import get_url

ACTION_BY_URL = {"letter_assign": "assign", "letter_set_status": "hold"}


def get_hidden_fields(name, letter, decision=""):
    """Return the hidden fields of the form for a URL name, on a page that displays this `letter` instance."""
    action = ACTIONS.get(decision) or ACTIONS[ACTION_BY_URL.get(name, "recover")]
    seen = urlencode(describe_state(letter))
    return {"digest": get_action_digest(action, [letter]), "seen": seen, "version": letter.edited_version or 1}


def submit(client, name, letter, *args, headers=None, **data):
    """Post an action from a page that displayed this `letter` instance, even if the stored row has changed since."""
    hidden = get_hidden_fields(name, letter, data.get("decision", ""))
    return client.post(get_url(name, letter, *args), {**hidden, **data}, headers=headers)
