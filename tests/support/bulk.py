"""What a browser sends to triage many letters: the question, and its answer."""

from deadletters.models import DeadLetter


def request_confirmation(page, verb="hold", **form):
    return page.post("/letters/many", {"verb": verb, **form}, follow=True)


def confirm(page, asked, **form):
    """Send what the confirm page holds, and what is typed into it."""
    chosen, order = asked.context["chosen"], asked.context["order"]
    held = {
        "verb": order.verb,
        "scope": chosen.kind,
        "filter": chosen.filter,
        "letter": [str(each) for each in chosen.ids] if chosen.kind == "picked" else [],
        "count": str(asked.context["n"]),
        "requested_at": asked.context["requested_at"],
    }
    return page.post("/letters/many/do", {**held, **form})


def statuses():
    return sorted(DeadLetter.objects.values_list("recovery_status", flat=True))
