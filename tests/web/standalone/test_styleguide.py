"""The style guide of the stand-alone product."""

from tests.support.html import get_invalid_fields, select_one


def test_styleguide_requires_debug(page, settings):
    assert page.get("/styleguide").status_code == 404

    settings.DEBUG = True
    assert page.get("/styleguide").status_code == 200


def test_invalid_submission_reopens_the_popover(page, settings):
    settings.DEBUG = True

    response = page.post("/styleguide", {"owner": ""})

    assert response.status_code == 422
    assert get_invalid_fields(select_one(response, ".popover[open]")) == {"owner"}
