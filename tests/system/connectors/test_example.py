"""The reference's example connector. `test_contract.py` checks the guarantees that it shares with the others."""

import pytest

from tests.support.connectors import import_from_source


@pytest.mark.parametrize("content", [b"", b"\xff", b"[]\nbody", b'{"type": "shop.ChargeCard"}\nbody'])
def test_malformed_file_gets_a_letter_and_blocks_no_other(folder, content):
    (folder.failed / "0.message").write_bytes(content)
    (body,) = folder.add_failures(1)

    destinations = {bytes(letter.envelope_raw): letter.destination for letter in import_from_source()}

    assert destinations == {content: None, body: "inbox"}
    assert folder.count_unacknowledged() == 0
