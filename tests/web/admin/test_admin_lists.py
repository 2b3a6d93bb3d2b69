"""Admin change lists use bounded, indexed queries regardless of table size."""

import re

import pytest
from django.contrib import admin
from django.db import connection
from django.test.utils import CaptureQueriesContext

from deadletters.models import (
    DeadLetter,
    FailureGroup,
)
from queues.admin import changelist, records
from queues.models import (
    DeliveryLogEntry,
    InboxMessage,
    OutboxMessage,
    PerspectiveEvent,
    SourcePause,
    StoredEvent,
)
from tests.support.admin_rows import ADMIN_MODELS, admin_url, execute_sql
from tests.support.html import select_one
from tests.support.queued import create_pause

pytestmark = pytest.mark.django_db

ROWS = 3_000
CAP = 500
BULK_INSERTS = {
    DeadLetter: "(dead_letter_id, source_table, source_id, message_type, envelope, failure_reason, attempts_when_dlq,"
    " generation, dead_lettered_at, recovery_status, stream_id, error_fingerprint, error_fingerprint_version)"
    " SELECT gen_random_uuid(), 'wh_inbox', gen_random_uuid(), 't', '{}', mod(n, 4), 1, '', now() - n * interval '1 s',"
    " (ARRAY[0, 2])[1 + mod(n, 2)], gen_random_uuid(), md5(n::text)::char(16), 2",
    FailureGroup: "(group_id, title, last_seen_at) SELECT gen_random_uuid(), 't', now() - n * interval '1 s'",
    InboxMessage: "(message_id, message_type, event_data, stream_id)"
    " SELECT gen_random_uuid(), 't', '{}', gen_random_uuid()",
    OutboxMessage: "(message_id, message_type, event_data, stream_id)"
    " SELECT gen_random_uuid(), 't', '{}', gen_random_uuid()",
    PerspectiveEvent: "(event_work_id, stream_id, perspective_name, event_id)"
    " SELECT gen_random_uuid(), gen_random_uuid(), 'totals', gen_random_uuid()",
    StoredEvent: "(event_id, stream_id, event_type, version, event_data)"
    " SELECT gen_random_uuid(), gen_random_uuid(), 't', 1, '{}'",
    DeliveryLogEntry: "(source, message_id, attempt, outcome) SELECT 'wh_inbox', gen_random_uuid(), 1, 'failure'",
}
LARGE_MODELS = [
    pytest.param(model, marks=() if model in (DeadLetter, InboxMessage) else pytest.mark.slow) for model in BULK_INSERTS
]


@pytest.fixture
def large_model(request):
    """Fill the table of the parametrized model with `ROWS` rows. Returns the model."""
    model = request.param
    table = model._meta.db_table
    if model is not DeliveryLogEntry:  # A partitioned table cannot be reindexed in a transaction.
        execute_sql(f"REINDEX TABLE {table}")  # Bloat from earlier tests would make the planner avoid the index.
    execute_sql(f"INSERT INTO {table} {BULK_INSERTS[model]} FROM generate_series(1, {ROWS}) n")
    execute_sql(f"ANALYZE {table}")
    return model


def capture_list_queries(staff_client, model, query=""):
    with CaptureQueriesContext(connection) as queries:
        response = staff_client.get(admin_url(model, "changelist") + query)
    assert response.status_code == 200
    table = f'FROM "{model._meta.db_table}"'
    # Errors that are not indexed yet are loaded by ID.
    by_id = re.compile(r"""WHERE \(?"wh_dead_letters"."dead_letter_id" IN \('""")
    statements = [query["sql"] for query in queries if table in query["sql"] and not by_id.search(query["sql"])]
    return statements, response.content.decode()


def explain(statement):
    with connection.cursor() as cursor:
        cursor.execute("EXPLAIN " + statement.replace("%", "%%"), [])
        return "\n".join(line for (line,) in cursor.fetchall())


def is_count(statement):
    return "COUNT(" in statement


@pytest.mark.parametrize("large_model", LARGE_MODELS, indirect=True, ids=lambda model: model.__name__)
def test_list_uses_index_and_capped_count(admin_client, large_model, monkeypatch):
    monkeypatch.setattr(changelist, "COUNT_CAP", CAP)

    statements, content = capture_list_queries(admin_client, large_model, "?o=2.-3")

    assert f"{CAP:,}+" in content
    assert [s for s in statements if is_count(s) and f"LIMIT {CAP + 1}" not in s] == []
    assert len(statements) == 2
    assert not any(re.search(r"\bJOIN\b|\bDISTINCT\b", statement) for statement in statements)
    (page,) = (statement for statement in statements if not is_count(statement))
    plan = explain(page)
    scanned = re.findall(r"Seq Scan on (\w+).*?rows=(\d+)", plan)
    assert [table for table, rows in scanned if int(rows) >= ROWS] == []
    assert "Index" in plan
    assert not re.search(r'"(envelope|envelope_raw|event_data|metadata|source_row|failure_detail|scope|plan)"', page)


@pytest.mark.parametrize("large_model", LARGE_MODELS, indirect=True, ids=lambda model: model.__name__)
def test_search_uses_indexes(admin_client, large_model):
    columns = admin.site.get_model_admin(large_model).search_fields
    for column in columns:
        value = (
            large_model.objects.defer(*admin.site.get_model_admin(large_model).deferred_fields)
            .order_by("pk")
            .values_list(column, flat=True)[0]
        )
        if value is None:
            continue
        statements, content = capture_list_queries(admin_client, large_model, f"?q={value}")

        assert str(value) in content
        for statement in statements:
            plan = explain(statement)
            scanned = re.findall(r"Seq Scan on (\w+).*?rows=(\d+)", plan)
            assert [table for table, rows in scanned if table == large_model._meta.db_table] == [], plan


@pytest.mark.parametrize("large_model", [DeadLetter], indirect=True)
@pytest.mark.parametrize("query", ["?recovery_status__exact=2", "?failure_reason=3"])
def test_letter_filter_uses_index(admin_client, large_model, query):
    statements, _ = capture_list_queries(admin_client, large_model, query)

    (page,) = (statement for statement in statements if not is_count(statement))
    assert "Seq Scan" not in explain(page)
    assert "Sort" not in explain(page)


@pytest.mark.parametrize(
    ("large_model", "query"),
    [
        (DeadLetter, "?task=rare"),
        (DeadLetter, "?source=rare"),
        (InboxMessage, "?type=rare"),
        (InboxMessage, "?status=retrying"),
        (OutboxMessage, "?destination=rare"),
        (PerspectiveEvent, "?perspective=rare"),
        (DeliveryLogEntry, "?result=late"),
    ],
    indirect=["large_model"],
)
@pytest.mark.sweep
def test_filter_and_its_choices_never_scan_the_table(admin_client, large_model, query, monkeypatch):
    monkeypatch.setattr(records, "MAX_FILTERED_ENTRIES", 50)
    table = large_model._meta.db_table

    with CaptureQueriesContext(connection) as queries:
        assert admin_client.get(admin_url(large_model, "changelist") + query).status_code == 200

    plans = [explain(query["sql"]) for query in queries if re.search(rf'FROM "?{table}\b', query["sql"])]
    assert len(plans) > 2
    # Scanning an empty partition of the delivery log costs nothing.
    assert [plan for plan in plans if re.search(rf"Seq Scan on {table}.*cost=0.00..(?!0.00)", plan)] == []


@pytest.mark.slow
@pytest.mark.parametrize("term", ["x", "%", "{0}", "9" * 60, "0" * 32, "é\N{SNOWMAN}", "a b 'c", '"', "\x00", "1,2"])
def test_unusual_search_terms_are_accepted(admin_client, term):
    for model in ADMIN_MODELS:
        assert admin_client.get(admin_url(model, "changelist"), {"q": term}).status_code == 200, model


@pytest.mark.slow
def test_arbitrary_lookups_are_rejected(admin_client):
    """Lookups would allow table scans, and guessing a masked value one character at a time."""
    for model in ADMIN_MODELS:
        text = next((f.name for f in model._meta.fields if f.get_internal_type() in ("TextField", "CharField")), "pk")
        for lookup in (f"{text}__startswith", f"{text}__regex", "pk__in"):
            assert admin_client.get(admin_url(model, "changelist"), {lookup: "a"}).status_code == 400, model


@pytest.mark.slow
@pytest.mark.parametrize("query", ["?_facets=True", "?all=", "?p=9999", "?e=1", "?o=-1.2", "?p=x"])
def test_url_parameters_cannot_force_full_count_or_sort(admin_client, query, monkeypatch):
    monkeypatch.setattr(changelist, "COUNT_CAP", CAP)
    execute_sql(f"INSERT INTO wh_dead_letters {BULK_INSERTS[DeadLetter]} FROM generate_series(1, {ROWS}) n")

    with CaptureQueriesContext(connection) as queries:
        admin_client.get(admin_url(DeadLetter, "changelist") + query)
    letter_queries = [query["sql"] for query in queries if 'FROM "wh_dead_letters"' in query["sql"]]
    assert letter_queries
    assert all("LIMIT" in statement or '"dead_letter_id" IN (' in statement for statement in letter_queries)
    orders = [re.search(r"ORDER BY 1?\d? ?(.*) LIMIT", statement) for statement in letter_queries]
    assert not any(match and "message_type" in match[1] for match in orders)


def test_browser_does_not_restore_a_rows_checkbox(admin_client):
    pause = create_pause()

    checkbox = select_one(admin_client.get(admin_url(SourcePause, "changelist")), "input.action-select")

    assert (checkbox["name"], checkbox["value"]) == ("_selected_action", str(pause.pk))
    assert checkbox["autocomplete"] == "off"
    assert not checkbox.has_attr("checked")
