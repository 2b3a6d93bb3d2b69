"""Read the tasks of letters from version 0.1.0, which took a reporter's word for them. A migration calls this too."""

import json
from uuid import UUID

from django.db.backends.base.base import BaseDatabaseWrapper

from deadletters.common import typed_json
from deadletters.common.text import excerpt
from deadletters.connectors.celery.task_messages import read_task
from deadletters.connectors.importing.matching import MAX_TYPE_LENGTH

BATCH_ROWS = 50

# The last condition skips most letters: a JSON task that has its own name and no workflow.
_SELECT_SQL = """
SELECT dead_letter_id, message_type, coalesce(envelope_raw, convert_to((envelope -> 'event_data')::text, 'UTF8')),
       metadata::text, origin ->> 'side' = 'worker' OR origin ->> 'label' = 'Remote',
       CASE WHEN source_table NOT IN (SELECT name FROM deadletters_remote_sources) THEN envelope ->> 'decoded' END
  FROM wh_dead_letters
 WHERE (%(letter_id)s::uuid IS NULL OR dead_letter_id = %(letter_id)s)
   AND coalesce(origin ->> 'label', '') NOT IN ('Webhook', 'File') AND NOT origin ?| '{linked_tasks, is_unchecked}'
   AND metadata ?& '{headers, properties}'
   AND (metadata #> '{headers, task}' = to_jsonb(message_type) AND NOT starts_with(message_type, 'celery.')
        AND metadata -> 'properties' @> '{"content_type": "application/json", "content_encoding": "utf-8"}'
        AND NOT metadata -> 'headers' ?| '{callbacks, errbacks, chain, chord, headers, compression}'
        AND coalesce(metadata #>> '{headers, stamps}', '{}') = '{}'
        AND envelope #> '{event_data, 2}' = '{"callbacks": null, "errbacks": null, "chain": null, "chord": null}'
        AND jsonb_typeof(envelope -> 'event_data') = 'array') IS NOT TRUE
"""
_ADD_FACTS_SQL = """
UPDATE wh_dead_letters SET origin = origin || (%s::jsonb -> dead_letter_id::text)
 WHERE dead_letter_id = ANY (%s::uuid[])
"""
# The digest has the false name, so a report with that name would otherwise replace the letter's headers.
_RENAME_SQL = """
UPDATE wh_dead_letters SET message_type = %s, origin = origin || '{"digest": ""}', row_version = row_version + 1
 WHERE dead_letter_id = %s
"""


def read_stored_tasks(connection: BaseDatabaseWrapper, letter_id: UUID | None = None) -> None:
    """Give one letter, or all, the name and the facts that an import would. Policies are checked again on sending."""
    with connection.cursor() as cursor:
        cursor.execute(f"DECLARE stored_tasks NO SCROLL CURSOR FOR {_SELECT_SQL}", {"letter_id": letter_id})
        while rows := cursor.execute(f"FETCH {BATCH_ROWS} FROM stored_tasks").fetchall():
            facts = {}
            for pk, message_type, body, metadata_text, is_for_celery, view in rows:
                metadata = typed_json.decode(json.loads(metadata_text))
                message = bytes(body or b""), metadata["headers"], metadata["properties"]
                task = read_task(*message, is_for_celery=bool(is_for_celery), trusted_view=view and json.loads(view))
                if task and task.get_facts():
                    facts[str(pk)] = task.get_facts()
                if task and task.name and (name := excerpt(task.name, MAX_TYPE_LENGTH)) != message_type:
                    cursor.execute(_RENAME_SQL, [name, pk])
            if facts:
                cursor.execute(_ADD_FACTS_SQL, [json.dumps(facts), list(facts)])
        cursor.execute("CLOSE stored_tasks")
