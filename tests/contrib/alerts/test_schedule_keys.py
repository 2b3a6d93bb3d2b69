"""Alert keys keep their stored text, so that an alert which is open during an upgrade is not sent again."""

import pytest

from deadletters.contrib.alerts.schedule_keys import MissedKey, OutageKey, QueueOutageKey, SuspectedKey


@pytest.mark.parametrize(
    ("key", "stored"),
    [
        (SuspectedKey("7"), "suspected:7"),
        (MissedKey("7", "ab12"), "missed:7:ab12"),
        (OutageKey(), "outage::"),
        (OutageKey("shop"), "outage:shop:"),
        (OutageKey("wh_inbox", "a:b"), "outage:wh_inbox:a:b"),
        (QueueOutageKey("mail"), "outage:::mail"),
    ],
)
def test_key_has_its_stored_text(key, stored):
    assert str(key) == stored


def test_missed_key_is_read_into_its_fields():
    assert MissedKey.parse("missed:7:ab12") == MissedKey(entry_id="7", notification_key="ab12")


@pytest.mark.parametrize("stored", ["missed:7", "missed:7:ab12:extra"])
def test_malformed_missed_key_is_refused(stored):
    with pytest.raises(ValueError, match="values to unpack"):
        MissedKey.parse(stored)
