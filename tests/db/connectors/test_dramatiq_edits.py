"""Only the arguments of a Dramatiq message can be edited, whichever connector or version imported it."""

import json
from base64 import b64encode

import pytest
from django.core.exceptions import ValidationError

from deadletters.contents.payloads.patches import Patch
from deadletters.models import RecoveryRun
from deadletters.models.run_reasons import ItemReason
from deadletters.recovery import patching
from tests.db.connectors.test_task_edits import PROTOCOL_1, add, save
from tests.support.framework_samples import DRAMATIQ, build_lambda_record
from tests.support.runs import start_run

REFUND = DRAMATIQ | {"actor_name": "refund"}
ENCODED = b64encode(json.dumps(REFUND).encode()).decode()


def test_arguments_can_be_edited(memory, lead):
    letter = add(memory, DRAMATIQ, headers={})

    assert save(letter, lead, DRAMATIQ | {"args": [8], "kwargs": {"actor_name": "Ann"}}) == 2


@pytest.mark.sweep
@pytest.mark.parametrize(
    ("before", "after"),
    [
        (DRAMATIQ, REFUND),
        (DRAMATIQ, DRAMATIQ | {"queue_name": "other"}),
        (DRAMATIQ, DRAMATIQ | {"options": DRAMATIQ["options"] | {"pipe_target": REFUND}}),
        (DRAMATIQ, DRAMATIQ | {"options": DRAMATIQ["options"] | {"on_success": "refund"}}),
        (DRAMATIQ, DRAMATIQ | {"args": "7"}),
        (DRAMATIQ, {"order_id": 7}),
        (DRAMATIQ, json.dumps(DRAMATIQ).replace("{", '{"actor_name": "refund", ', 1)),
        (DRAMATIQ | {"args": [DRAMATIQ]}, DRAMATIQ | {"args": [REFUND]}),
        ("damaged", REFUND),
        ({"order_id": 7}, json.dumps(REFUND).replace("actor_name", "\\u0061ctor_name")),
        ({"order_id": 7}, [ENCODED]),
        (ENCODED, {"order_id": 7}),
        ({"order_id": 7}, build_lambda_record(json.dumps(ENCODED))),
        ({"order_id": 7}, build_lambda_record(json.dumps(PROTOCOL_1), via="sns")),
    ],
)
def test_nothing_else_can_be_edited(memory, lead, before, after):
    with pytest.raises(ValidationError) as caught:
        save(add(memory, before, headers={}), lead, after)

    assert caught.value.error_dict["payload"][0].code == ItemReason.NOT_TASK_ARGUMENTS


@pytest.mark.parametrize(("path", "changed"), [("/kwargs/coupon", 1), ("/actor_name", 0), ("/options/on_failure", 0)])
def test_patch_can_change_only_the_arguments(memory, lead, path, changed):
    add(memory, DRAMATIQ, headers={})
    run = RecoveryRun.objects.get(pk=start_run(lead))

    result = patching.dry_run(run, Patch(json.dumps([{"op": "add", "path": path, "value": "refund"}])))

    assert (result.checked, result.changed) == (1, changed)
