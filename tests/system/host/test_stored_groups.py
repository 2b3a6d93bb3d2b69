"""The groups that version 0.9.0 has stored keep their triage when their letters get new fingerprints."""

import pytest

from deadletters.contents.errors.fingerprints import VERSION
from tests.system.host.test_stored_data import stored_host as stored_host

pytestmark = pytest.mark.slow

TRIAGE = """
SELECT l.dead_letter_id, g.group_id, g.ticket, g.held_at, n.text
  FROM wh_dead_letters l
  JOIN deadletters_group_fingerprints f
    ON (f.fingerprint, f.version) = (l.error_fingerprint, l.error_fingerprint_version)
  JOIN deadletters_failure_groups g USING (group_id) LEFT JOIN deadletters_notes n USING (group_id)
 WHERE f.version > 2
"""


@pytest.mark.parametrize("version", ["0.9.0"])
def test_groups_keep_their_letters_notes_holds_and_urls(stored_host):
    stored_host.query("""
        UPDATE deadletters_failure_groups
           SET ticket = 'https://tickets.example/' || group_id, operator_disposition = 2, held_at = now()
    """)
    stored_host.query("""
        INSERT INTO deadletters_notes (group_id, text, author, written_at)
        SELECT group_id, title, 'ann', now() FROM deadletters_failure_groups
    """)
    before = set(stored_host.query(TRIAGE))
    paths = stored_host.query("SELECT fingerprint FROM deadletters_group_fingerprints WHERE version = 4")

    stored_host.manage("migrate")
    statuses = stored_host.evaluate(f"""
        from django.urls import reverse
        from deadletters.groups.refingerprint import update_groups
        from deadletters.models import FailureGroup

        urls = [group.get_absolute_url() for group in FailureGroup.objects.all()]
        urls += [reverse("deadletters:group_by_fingerprint", args=args) for args in {paths!r}]
        update_groups()
        client = sign_in()
        result = [client.get(url, follow=True).status_code for url in urls]
    """)

    assert before
    assert before <= set(stored_host.query(TRIAGE))
    assert set(statuses) == {200}
    assert stored_host.query("SELECT DISTINCT error_fingerprint_version FROM wh_dead_letters") == [(VERSION,)]
