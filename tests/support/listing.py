"""Read the letter list as a user sees it."""

from uuid import UUID

from django.test import Client

from tests.support.html import Markup, select


def get_row_ids(markup: Markup) -> list[UUID]:
    """Return the ids of the letters in a table, in display order."""
    return [UUID(row["id"].removeprefix("row-")) for row in select(markup, ".letter-table tbody tr")]


def list_ids(client: Client, **params: str) -> list[UUID]:
    """Request the letter list with the query parameters `params`, and return the ids of the letters on the page.

    Without parameters, the list shows the open letters.
    """
    response = client.get("/letters/", params)
    assert response.status_code == 200
    return get_row_ids(response)
