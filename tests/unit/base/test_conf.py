"""Validation of the DEADLETTERS setting."""

import pytest

from deadletters.conf import conf
from queues.core.exceptions import InvalidSetting


@pytest.mark.parametrize(
    ("name", "value"),
    [
        *(("SECTION_TIMEOUT_SECONDS", value) for value in (0, -1, 61, "2", True, None, float("nan"))),
        ("PAGE_TIMEOUT_SECONDS", 601),
        *(("IN_APP_PATHS", value) for value in ("/srv", [""], [1], ["/srv"] * 101)),
        ("UNKNOWN", 1),
    ],
)
def test_invalid_setting_is_rejected_by_name(settings, name, value):
    settings.DEADLETTERS = {name: value}

    with pytest.raises(InvalidSetting, match=name):
        conf()
