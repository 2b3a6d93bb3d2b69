"""Retention deletes only closed, expired letters, and its archives can be restored exactly."""

import gzip
import json
from datetime import timedelta
from io import BytesIO, StringIO
from pathlib import Path

import pytest
from django.core.exceptions import PermissionDenied, ValidationError
from django.core.management import CommandError, call_command
from django.db import models
from django.utils import timezone

from deadletters import periodic_work
from deadletters.conf import conf
from deadletters.groups import refingerprint, rollup
from deadletters.letters.services import retention
from deadletters.models import (
    DeadLetter,
    DeadLetterPayload,
    Disposition,
    FailureGroup,
    LegalHold,
    Note,
    OperatorAction,
    RecoveryStatus,
)
from queues.core import lines
from queues.core.exceptions import InvalidSetting
from tests.support.budgets import AMPLE_SECONDS
from tests.support.factories import create_letter
from tests.support.grouping import get_letter_group

pytestmark = pytest.mark.django_db

ARCHIVES = Path(__file__).parent / "archives"
PERIODS = {"recovered": 30, "redelivered": 30, "given_up": 90}
ARCHIVED_TABLES = (
    "wh_dead_letters",
    "deadletters_occurrences",
    "deadletters_payload_versions",
    "deadletters_subjects",
    "deadletters_notes",
)


@pytest.fixture(autouse=True)
def periods(settings):
    settings.DEADLETTERS = {"RETENTION_DAYS": PERIODS}


@pytest.fixture
def archive_dir(settings, tmp_path):
    storage = {"BACKEND": "django.core.files.storage.FileSystemStorage", "OPTIONS": {"location": tmp_path / "archive"}}
    settings.STORAGES = {**settings.STORAGES, "archive": storage}
    settings.DEADLETTERS = {"RETENTION_DAYS": PERIODS, "RETENTION_STORAGE": "archive"}
    return tmp_path / "archive"


def create_old_letter(status=RecoveryStatus.RECOVERED, *, closed_days_ago=100, **fields):
    letter = create_letter(status=status, dead_lettered_at=timezone.now() - timedelta(days=400), **fields)
    column = {
        RecoveryStatus.RECOVERED: "recovered_at",
        RecoveryStatus.REDELIVERED: "redelivered_at",
        RecoveryStatus.PERMANENTLY_FAILED: "given_up_at",
    }.get(status)
    if column:
        DeadLetter.objects.filter(pk=letter.pk).update(**{column: timezone.now() - timedelta(days=closed_days_ago)})
    return letter


def run_command(*arguments):
    output = StringIO()
    call_command("dead_letters", *arguments, "--json", stdout=output)
    return json.loads(output.getvalue())


def test_nothing_is_deleted_until_retention_is_configured(settings):
    settings.DEADLETTERS = {}
    create_old_letter()

    assert periodic_work.apply_retention() == 0
    with pytest.raises(CommandError, match="RETENTION_DAYS"):
        run_command("apply-retention")


def test_only_closed_statuses_expire():
    for status in RecoveryStatus:
        create_old_letter(status)

    assert periodic_work.apply_retention() == 3
    remaining = set(DeadLetter.objects.values_list("recovery_status", flat=True))
    assert remaining == {RecoveryStatus.PENDING, RecoveryStatus.RECOVERING, RecoveryStatus.HELD}


def test_each_period_starts_when_the_letter_was_closed():
    create_old_letter(closed_days_ago=31)
    kept = {
        create_old_letter(closed_days_ago=29),
        create_old_letter(RecoveryStatus.REDELIVERED, closed_days_ago=29),
        create_old_letter(RecoveryStatus.PERMANENTLY_FAILED, closed_days_ago=89),
    }

    periodic_work.apply_retention()

    assert set(DeadLetter.objects.all()) == kept


def test_held_and_legally_held_letters_are_kept():
    held = create_old_letter(RecoveryStatus.REDELIVERED, operator_disposition=Disposition.HOLD_INDEFINITELY)
    by_letter, by_subject = create_old_letter(), create_old_letter(subjects=[("order", "7")])
    by_group = create_old_letter(error_fingerprint="0123456789abcdef")
    lifted = create_old_letter()
    rollup.roll_up()
    hold = {"reason": "Lawsuit", "placed_by": "lea"}
    LegalHold.objects.create(dead_letter_id=by_letter.pk, **hold)
    LegalHold.objects.create(subject_type="order", subject_id="7", **hold)
    LegalHold.objects.create(group_id=FailureGroup.objects.get(fingerprints__fingerprint="0123456789abcdef").pk, **hold)
    LegalHold.objects.create(dead_letter_id=lifted.pk, lifted_by="lea", lifted_at=timezone.now(), **hold)

    assert run_command("apply-retention")["deleted"]["recovered"] == 1
    assert set(DeadLetter.objects.all()) == {held, by_letter, by_subject, by_group}


def test_group_hold_keeps_the_letters_that_a_policy_gave_up():
    by_policy = create_old_letter(RecoveryStatus.PERMANENTLY_FAILED)
    create_old_letter(RecoveryStatus.PERMANENTLY_FAILED, operator_disposition=Disposition.MARK_PERMANENTLY_FAILED)
    create_old_letter(RecoveryStatus.RECOVERED)
    rollup.roll_up()
    FailureGroup.objects.update(operator_disposition=Disposition.HOLD_INDEFINITELY, held_at=timezone.now())

    periodic_work.apply_retention()

    assert DeadLetter.objects.get() == by_policy


def test_dry_run_counts_without_deleting():
    create_old_letter()

    assert run_command("apply-retention", "--dry-run") == {"expired": {"recovered": 1, "redelivered": 0, "given_up": 0}}
    assert DeadLetter.objects.count() == 1
    assert not OperatorAction.objects.filter(action="retention").exists()


def test_batches_are_limited_by_size_and_audited():
    for _ in range(3):
        create_old_letter(envelope_bytes=retention.BATCH_BYTES // 2)

    assert list(retention.delete_expired(seconds=AMPLE_SECONDS)) == [("recovered", 2), ("recovered", 1)]
    entries = OperatorAction.objects.filter(action="retention").order_by("id")
    assert [entry.after["letters"] for entry in entries] == [2, 1]


def test_archive_restores_every_row_exactly(archive_dir, sql):
    def dump():
        query = "SELECT (to_jsonb(t) - {})::text AS row FROM {} t ORDER BY 1"
        return [sql(query.format("''" if "subjects" in table else "'id'", table)) for table in ARCHIVED_TABLES]

    payload = '{"amount": 0.10000000000000000001, "text": "a\\nb \u2028"}'
    letter = create_old_letter(payload=payload, envelope_raw=b"\x00\xff", subjects=[("order", "7")])
    create_old_letter(metadata="null", subjects=[("order", "7")], diagnostics={"log": [{"message": "Odd price"}]})
    DeadLetterPayload.objects.create(dead_letter=letter, version=1, envelope="{}", message_id=letter.source_id)
    Note.objects.create(dead_letter=letter, text="On the letter", author="ann")
    Note.objects.create(subject_key=letter.subjects.get().subject_key, text="On the order", author="ann")
    before = dump()

    assert periodic_work.apply_retention() == 2
    assert not any(dump())
    path = str(archive_dir / OperatorAction.objects.get(action="retention").after["archive"])

    assert run_command("unarchive", path) == {"file": path, "restored": 2, "skipped": 0}
    assert run_command("unarchive", path)["skipped"] == 2
    assert dump() == before
    assert periodic_work.apply_retention() == 0, "The retention period starts again."


def test_archive_is_restored_from_the_storage_by_its_audited_name(settings):
    settings.STORAGES = {**settings.STORAGES, "archive": {"BACKEND": "django.core.files.storage.InMemoryStorage"}}
    settings.DEADLETTERS = {"RETENTION_DAYS": PERIODS, "RETENTION_STORAGE": "archive"}
    create_old_letter()
    periodic_work.apply_retention()
    name = OperatorAction.objects.get(action="retention").after["archive"]

    assert run_command("unarchive", name) == {"file": name, "restored": 1, "skipped": 0}


@pytest.mark.parametrize("name", ["missing.jsonl.gz", "/missing.jsonl.gz", "../missing.jsonl.gz"])
def test_missing_archive_is_named(archive_dir, name):
    with pytest.raises(CommandError, match=name):
        run_command("unarchive", name)


def test_storage_error_deletes_nothing(archive_dir):
    archive_dir.write_text("A file where the directory should be.")
    create_old_letter()

    with pytest.raises(NotADirectoryError):
        periodic_work.apply_retention()

    assert DeadLetter.objects.count() == 1


@pytest.mark.parametrize(
    "content",
    [
        b"text",
        gzip.compress(b"{}\n"),
        gzip.compress(b"[\n"),
        gzip.compress(b'{"version": "x"}'),
        gzip.compress(b"{}")[:-9],
        gzip.compress(b"[" * 100_000),
        gzip.compress(b"a" * 1_000_000) * 100,
    ],
    ids=["not gzip", "no letter", "not JSON", "bad version", "truncated", "deep", "bomb"],
)
def test_invalid_archive_is_rejected(lead, content):
    with pytest.raises(ValidationError) as raised:
        retention.restore_archive(BytesIO(content), user=lead)

    assert raised.value.code == "invalid_archive"


def test_letter_that_compresses_like_a_bomb_is_restored_with_its_view(archive_dir, lead, monkeypatch):
    monkeypatch.setattr(lines, "MIN_COST", 10_000)
    letter = create_old_letter()
    DeadLetter.objects.update(envelope_raw=bytes(1_000_000), envelope={"decoded": "[42]"})
    periodic_work.apply_retention()

    with next(archive_dir.rglob("*.gz")).open("rb") as file:
        retention.restore_archive(file, user=lead)

    letter.refresh_from_db()
    assert (bytes(letter.envelope_raw), letter.envelope) == (bytes(1_000_000), '{"decoded": "[42]"}')


@pytest.mark.usefixtures("archive_dir")
def test_letter_that_could_not_be_restored_is_kept(monkeypatch):
    monkeypatch.setattr(retention, "MAX_COST", 100_000)
    large, _small = create_old_letter(), create_old_letter()
    DeadLetter.objects.filter(pk=large.pk).update(envelope_raw=bytes(100_000))

    assert periodic_work.apply_retention() == 1
    assert DeadLetter.objects.get() == large


def restore(version, user):
    with (ARCHIVES / f"version-{version}.jsonl.gz").open("rb") as file:
        return retention.restore_archive(file, user=user)


@pytest.mark.parametrize("version", range(2, retention.ARCHIVE_VERSION + 1))
def test_archive_of_every_version_is_restored(version, lead, sql):
    assert restore(version, lead) == {"restored": 1, "skipped": 0}

    letter = DeadLetter.objects.get()
    assert (letter.recovery_status, letter.owner) == (RecoveryStatus.RECOVERED, "ann")
    assert "0.10000000000000000001" in letter.envelope
    assert [len(sql(f"SELECT 1 FROM {table}")) for table in ARCHIVED_TABLES] == [1, 2, 1, 1, 1]


@pytest.mark.parametrize("model", retention.ARCHIVED_MODELS)
def test_renaming_or_removing_a_column_needs_a_new_archive_version(model):
    """Otherwise the values of a renamed column would be lost. Convert older lines, and add a sample archive."""
    line = json.loads(gzip.decompress((ARCHIVES / f"version-{retention.ARCHIVE_VERSION}.jsonl.gz").read_bytes()))
    # No column has replaced these, so a restore can ignore them.
    dropped = {"repeat_count", "muted_until", "muted_until_generation"}

    assert set(line[model._meta.db_table][0]) - dropped <= {field.column for field in model._meta.concrete_fields}


@pytest.mark.parametrize("table", ARCHIVED_TABLES)
def test_column_added_after_archiving_gets_its_database_default(table, lead, sql):
    sql(f"ALTER TABLE {table} ADD tenant text NOT NULL DEFAULT 'none', ADD tags jsonb NOT NULL DEFAULT '[]'")

    restore(2, lead)

    assert sql(f"SELECT DISTINCT tenant, tags::text FROM {table}") == [{"tenant": "none", "tags": "[]"}]


def test_column_added_after_archiving_gets_its_django_default(lead, sql, monkeypatch):
    field = models.IntegerField(default=7)
    field.set_attributes_from_name("priority")
    monkeypatch.setattr(Note._meta, "concrete_fields", (*Note._meta.concrete_fields, field))
    monkeypatch.setattr(Note, "priority", 7, raising=False)
    sql("ALTER TABLE deadletters_notes ADD priority integer NOT NULL")

    restore(2, lead)

    assert sql("SELECT priority FROM deadletters_notes") == [{"priority": 7}]


def read_sample_line():
    return json.loads(gzip.decompress((ARCHIVES / "version-2.jsonl.gz").read_bytes()))


@pytest.mark.parametrize(
    "make_old",
    [
        lambda line: line.pop("version"),
        lambda line: line.update(version=1),
        lambda line: line["wh_dead_letters"][0].pop("error_class"),
        lambda line: line["wh_dead_letters"][0].update(origin={"warnings": ["It may have run."]}),
    ],
    ids=["no version", "version 1", "no error class", "unconverted warning"],
)
def test_archive_in_an_unsupported_format_is_refused(lead, make_old):
    old_line = read_sample_line()
    make_old(old_line)
    content = "\n".join(map(json.dumps, [read_sample_line(), old_line]))

    with pytest.raises(ValidationError, match="too old"):
        retention.restore_archive(BytesIO(content.encode()), user=lead)

    assert not DeadLetter.objects.exists()


def test_archive_that_an_editor_has_saved_is_restored(lead):
    content = f"{json.dumps(read_sample_line())}\r\n".encode("utf-8-sig")

    assert retention.restore_archive(BytesIO(content), user=lead)["restored"] == 1


@pytest.mark.parametrize(
    ("encode", "cause"),
    [
        (lambda line: json.dumps(line).encode("utf-16"), "not UTF-8"),
        (lambda line: json.dumps(line, indent=2).encode(), "indented"),
        (lambda line: json.dumps([line]).encode(), "array"),
    ],
)
def test_converted_archive_is_refused_with_the_cause(lead, encode, cause):
    with pytest.raises(ValidationError, match=cause):
        retention.restore_archive(BytesIO(encode(read_sample_line())), user=lead)


def test_restored_letter_with_a_retired_fingerprint_joins_the_group_of_its_error(lead):
    line = read_sample_line()
    (row,) = line["wh_dead_letters"]
    row.update(error_fingerprint="a" * 16, error_fingerprint_version=3)
    other = create_letter(error=row["error_text"], message_type=row["message_type"])

    retention.restore_archive(BytesIO(json.dumps(line).encode()), user=lead)
    refingerprint.update_groups()

    assert get_letter_group(DeadLetter.objects.get(pk=row["dead_letter_id"])) == get_letter_group(other)


@pytest.mark.parametrize(("archived", "restored"), [("upgraded", "inspect"), ("refused", "refused"), (None, None)])
def test_restored_letter_has_a_known_hold_reason(lead, archived, restored):
    line = read_sample_line()
    (row,) = line["wh_dead_letters"]
    row.update(recovery_status=RecoveryStatus.PERMANENTLY_FAILED, hold_reason=archived)

    retention.restore_archive(BytesIO(json.dumps(line).encode()), user=lead)

    assert DeadLetter.objects.get().hold_reason == restored


def test_archive_of_a_newer_version_restores_nothing(lead):
    newer = json.dumps({"version": retention.ARCHIVE_VERSION + 1}).encode()
    content = (ARCHIVES / "version-2.jsonl.gz").read_bytes() + gzip.compress(newer)

    with pytest.raises(ValidationError) as raised:
        retention.restore_archive(BytesIO(content), user=lead)

    assert raised.value.code == "unknown_archive_version"
    assert not DeadLetter.objects.exists()


def test_restoring_needs_the_purge_permission(operator):
    with pytest.raises(PermissionDenied):
        retention.restore_archive(BytesIO(gzip.compress(b"")), user=operator)


@pytest.mark.parametrize(
    "values",
    [{"RETENTION_DAYS": {"open": 30}}, {"RETENTION_DAYS": {"recovered": 0}}, {"RETENTION_STORAGE": "missing"}],
)
def test_invalid_settings_are_rejected(settings, values):
    settings.DEADLETTERS = values

    with pytest.raises(InvalidSetting, match="RETENTION"):
        conf()
