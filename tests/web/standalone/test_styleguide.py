"""The style guide of the stand-alone product."""


def test_styleguide_requires_debug(page, settings):
    assert page.get("/styleguide").status_code == 404

    settings.DEBUG = True
    assert page.get("/styleguide").status_code == 200
