"""Poll a page with Django's test client, as `polling.js` does."""

import json
from typing import Self

from bs4 import BeautifulSoup, Tag
from django.test import Client

from deadletters.models import DeadLetter
from deadletters.triage.groups.queries.lookup import get_by_fingerprint


class Poll:
    """The poll of one element of a page. It remembers the version of each response."""

    def __init__(self, client: Client, document: BeautifulSoup, element: Tag) -> None:
        self.client = client
        self.url = element["hx-get"]
        self.headers = {
            "HX-Request": "true",
            "HX-Trigger": element["id"],
            "X-Version": "none",
            "X-Rows": ",".join(row["data-row"] for row in document.select("[data-row]")),
            **json.loads(element.get("hx-headers", "{}")),
        }

    @classmethod
    def find(cls, client: Client, url: str, selector: str) -> Self:
        document = BeautifulSoup(client.get(url).text, "html.parser")
        return cls(client, document, document.select_one(selector))

    def send(self):
        response = self.client.get(self.url, headers=self.headers)
        self.headers["X-Version"] = response.get("X-Version", self.headers["X-Version"])
        return response


def list_polled_urls(letter: DeadLetter) -> dict[str, str]:
    """Return the pages that show a grouped letter of order 42, by name."""
    letter.refresh_from_db()  # Grouping has changed its fingerprint.
    return {
        "letter": letter.get_absolute_url(),
        "letters": "/letters/",
        "group": get_by_fingerprint(letter.error_fingerprint).get_absolute_url(),
        "groups": "/groups/",
        "subject": "/subject/?type=order&id=42",
        "subjects": "/subjects/",
        "overview": "/",
        "runs": "/runs/",
    }
