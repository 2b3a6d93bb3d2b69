"""Submit the two steps of a bulk action."""

from deadletters.models import DeadLetter


def request_confirmation(client, verb="hold", **data):
    return client.post("/letters/many", {"verb": verb, **data}, follow=True)


def confirm(client, confirmation, **data):
    """Submit the confirmation page, with `data` added to its hidden fields."""
    chosen, order = confirmation.context["chosen"], confirmation.context["order"]
    hidden = {
        "verb": order.name,
        "scope": chosen.kind,
        "filter": chosen.filter,
        "letter": [str(pk) for pk in chosen.ids] if chosen.kind == "picked" else [],
        "count": str(confirmation.context["n"]),
        "requested_at": confirmation.context["requested_at"],
    }
    return client.post("/letters/many/do", {**hidden, **data})


def statuses():
    return sorted(DeadLetter.objects.values_list("recovery_status", flat=True))
