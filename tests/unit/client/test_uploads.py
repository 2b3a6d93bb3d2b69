"""The parts of a record that a worker drops so that the dashboard accepts it."""

from contextlib import suppress

import pytest

from deadletters.client.sending.api import RequestFailed
from deadletters.client.sending.uploads import Uploader
from deadletters.client.storage.spool import Spool


@pytest.mark.parametrize("status", [502, 504, None])
def test_overload_does_not_cost_a_small_record_its_decoded_arguments(status, tmp_path):
    unlucky = {"record_id": "1", "kind": "failure", "id": "1", "decoded": ["argument"]}
    waiting, refused = [unlucky, {"record_id": "2", "kind": "failure", "id": "2"}], []

    def post(batch):
        if unlucky in batch:
            raise RequestFailed("The dashboard is slow.", status)
        waiting[:] = [record for record in waiting if record not in batch]

    uploader = Uploader(post, lambda record, _reason: refused.append(dict(record)), Spool(tmp_path, 0))
    for _attempt in range(10):
        with suppress(RequestFailed):
            uploader.send(lambda: [waiting[:]], seconds=600)

    assert refused[0]["decoded"] == ["argument"]
