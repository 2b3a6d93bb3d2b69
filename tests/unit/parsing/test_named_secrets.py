"""Every view of a payload masks a value whose name is in a sibling field."""

import pytest
from django.core.exceptions import ValidationError

from deadletters.parsing import editable_json
from deadletters.parsing.masked_json import mask_json, mask_json_prefix
from deadletters.parsing.pointers import get_masked_value

PAYLOAD = '[{"name":"password","value":"hunter2"},["Authorization","hunter2"]]'


def test_export_and_preview_are_masked():
    assert "hunter2" not in mask_json(PAYLOAD, max_characters=1000).text
    assert "hunter2" not in mask_json_prefix(PAYLOAD, 1000)


@pytest.mark.parametrize("pointer", ["/0/value", "/1/1"])
def test_value_can_be_revealed(pointer):
    assert get_masked_value(PAYLOAD, pointer) == "hunter2"


def test_editor_masks_and_restores_value():
    masked, secrets = editable_json.mask_secrets(editable_json.parse(PAYLOAD))

    assert "hunter2" not in editable_json.dump_compact(masked)
    assert editable_json.dump_compact(editable_json.restore_secrets(masked, secrets)) == PAYLOAD


@pytest.mark.parametrize(
    ("old", "new"), [("password", "note"), ("Authorization", "note"), ('"password"', '"password","name":"note"')]
)
def test_editor_rejects_renaming_that_would_expose_value(old, new):
    masked, secrets = editable_json.mask_secrets(editable_json.parse(PAYLOAD))
    edited = editable_json.parse(editable_json.dump_compact(masked).replace(old, new))

    with pytest.raises(ValidationError):
        editable_json.restore_secrets(edited, secrets)
