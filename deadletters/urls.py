"""URLs of the dashboard. A host project can include them under any prefix."""

from django.urls import path, re_path, register_converter
from django.urls.converters import StringConverter

from deadletters.web import (
    assignments,
    audit,
    common_attributes,
    destinations,
    exports,
    health,
    metrics,
    notes,
    policies,
    search,
    sources,
)
from deadletters.web.groups import detail as group_detail
from deadletters.web.groups import listing as group_listing
from deadletters.web.letters import actions as letter_actions
from deadletters.web.letters import (
    autocomplete,
    bulk,
    detail,
    listing,
    payload,
    reveal,
    rows,
    saved_views,
    subject_rules,
)
from deadletters.web.live_queues import bulk as message_bulk
from deadletters.web.live_queues import messages, schedules, subscriptions
from deadletters.web.live_queues import views as queues
from deadletters.web.overview import views as overview
from deadletters.web.recovery import actions as run_actions
from deadletters.web.recovery import detail as run_detail
from deadletters.web.recovery import listing as run_listing
from deadletters.web.recovery import patch as run_patch
from deadletters.web.recovery import pauses as recovery_pauses
from deadletters.web.subjects import affected, erasure
from deadletters.web.subjects import detail as subject_detail
from deadletters.web.subjects import listing as subject_listing
from deadletters.web.subjects import notes as subject_notes
from deadletters.web.subjects import recovery as subject_recovery


class SourceConverter(StringConverter):
    """Matches the short name of a queue table, such as "inbox"."""

    regex = "|".join(messages.FILTERS)


class SectionConverter(StringConverter):
    """Matches the name of an overview section."""

    regex = "|".join(overview.SECTIONS)


register_converter(SourceConverter, "deadletters_source")
register_converter(SectionConverter, "deadletters_section")

app_name = "deadletters"
urlpatterns = [
    # Overview
    path("", overview.overview, name="overview"),
    path("overview/<deadletters_section:name>", overview.section, name="overview_section"),
    path("health-notice", overview.health_notice, name="health_notice"),
    path("search", search.search, name="search"),
    path("assigned", assignments.assigned_to_me, name="assigned_to_me"),
    # Dead letters
    path("letters/", listing.letter_list, name="letter_list"),
    path("letters/newer", listing.poll, name="letter_list_poll"),
    path("letters/many", bulk.confirm, name="bulk_confirm"),
    path("letters/many/do", bulk.apply, name="bulk_apply"),
    path("letters/suggest", autocomplete.suggest, name="search_autocomplete"),
    path("people", autocomplete.user_options, name="user_autocomplete"),
    path("letters/views", saved_views.create, name="saved_view_create"),
    path("letters/views/<int:view_id>", saved_views.detail, name="saved_view_detail"),
    path("letters/views/<int:view_id>/change", saved_views.update, name="saved_view_update"),
    path("letters/count", listing.exact_count, name="letter_count"),
    re_path(r"^letters/export\.(?P<extension>jsonl|csv)$", exports.letter_list, name="letter_list_export"),
    path("letters/<uuid:dead_letter_id>/export.json", exports.letter, name="letter_export"),
    path("letters/<uuid:dead_letter_id>/payload", exports.payload, name="payload_download"),
    path("letters/<uuid:dead_letter_id>/", detail.detail, name="letter_detail"),
    path("letters/<uuid:dead_letter_id>/act", rows.row_action, name="letter_row_action"),
    path("letters/<uuid:dead_letter_id>/live", detail.poll, name="letter_status"),
    path("letters/<uuid:dead_letter_id>/recover", letter_actions.recover, name="letter_recover"),
    path("letters/<uuid:dead_letter_id>/notes", letter_actions.add_note, name="letter_add_note"),
    path("letters/<uuid:dead_letter_id>/assign", letter_actions.triage, {"name": "assign"}, name="letter_assign"),
    path("letters/<uuid:dead_letter_id>/reveal", reveal.reveal, name="letter_reveal"),
    path("letters/<uuid:dead_letter_id>/edit", payload.edit, name="payload_edit"),
    path("letters/<uuid:dead_letter_id>/versions/<int:number>", payload.version, name="payload_version"),
    path("letters/<uuid:dead_letter_id>/versions/<int:number>/restore", payload.restore, name="payload_restore"),
    path("letters/<uuid:dead_letter_id>/destination", destinations.choose_for_letter, name="letter_destination"),
    path("letters/<uuid:dead_letter_id>/purge", payload.purge, name="letter_purge"),
    path("letters/<uuid:dead_letter_id>/subject-rule", subject_rules.create, name="subject_rule_create"),
    path("letters/<uuid:dead_letter_id>/decide", letter_actions.triage, name="letter_set_status"),
    # Common attributes
    path("letters/attributes", common_attributes.common_attributes, name="common_attributes"),
    # Failure groups
    path("groups/", group_listing.group_list, name="group_list"),
    path("groups/rows", group_listing.refresh_rows, name="group_rows"),
    path("groups/triage", group_listing.bulk_triage, name="group_bulk_triage"),
    path("groups/merge", group_listing.merge, name="group_merge"),
    path("groups/<uuid:group_id>/", group_detail.group_detail, name="group_detail"),
    path("groups/<uuid:group_id>/triage", group_detail.triage, name="group_triage"),
    path("groups/<uuid:group_id>/notes", group_detail.add_note, name="group_add_note"),
    path("groups/of/<str:fingerprint>", group_detail.by_fingerprint, name="group_by_fingerprint"),
    # Subjects
    path("subjects/", subject_listing.subject_list, name="subject_list"),
    path("subjects/affected", affected.affected_list, name="affected_list"),
    path("subjects/affected.csv", exports.affected_subjects, name="affected_export"),
    path("subject/", subject_detail.subject, name="subject_detail"),
    path("subject/erase", erasure.erase, name="subject_erase"),
    path("subject/notes", subject_notes.add_note, name="subject_add_note"),
    path("subject/recover", subject_recovery.recover, name="subject_recover"),
    # Notes
    path("notes/<int:note_id>/delete", notes.delete, name="note_delete"),
    # Recovery runs
    path("runs/", run_listing.run_list, name="run_list"),
    path("runs/pause", recovery_pauses.pause, name="recovery_pause"),
    path("runs/resume", recovery_pauses.resume, name="recovery_resume"),
    path("runs/prepare", run_actions.create, name="run_create"),
    path("runs/<uuid:run_id>/", run_detail.detail, name="run_detail"),
    path("runs/<uuid:run_id>/preview", run_detail.preview, name="run_preview"),
    path("runs/<uuid:run_id>/destination", destinations.choose_for_run, name="run_destination"),
    path("runs/<uuid:run_id>/patch", run_patch.edit_patch, name="run_patch"),
    path("runs/<uuid:run_id>/start", run_actions.start, name="run_start"),
    path("runs/<uuid:run_id>/state", run_actions.change_state, name="run_action"),
    # Recovery policies
    path("policies/", policies.policy_list, name="policy_list"),
    path("policies/interval", policies.change_interval, name="recovery_interval"),
    path("policies/add", policies.add, name="policy_add"),
    path("policies/<int:policy_id>/edit", policies.edit, name="policy_edit"),
    path("policies/<int:policy_id>/move", policies.move, name="policy_move"),
    path("policies/<int:policy_id>/delete", policies.delete, name="policy_delete"),
    # Queues and workers
    path("queues/", queues.overview, name="queue_overview"),
    path("queues/pause", queues.pause, name="pause_create"),
    path("queues/pauses/<int:pause_id>/resume", queues.resume, name="pause_delete"),
    path("queues/streams/", queues.blocked_stream_list, name="blocked_stream_list"),
    path("queues/streams/unblock", queues.unblock_stream, name="stream_unblock"),
    path("queues/destinations/retry", queues.retry_destination, name="destination_retry"),
    path("queues/retire", subscriptions.retire, name="subscription_retire"),
    path("queues/schedules/", schedules.schedule_list, name="schedule_list"),
    path("queues/schedules/<slug:schedule_key>/run", schedules.run_schedule, name="schedule_run"),
    path("queues/workers/", queues.worker_list, name="worker_list"),
    path("queues/many", message_bulk.apply, name="message_bulk_apply"),
    path("queues/<deadletters_source:source>/many", message_bulk.confirm, name="message_bulk_confirm"),
    path("queues/<deadletters_source:source>/", messages.message_list, name="message_list"),
    path("queues/<deadletters_source:source>/<uuid:message_id>/", messages.detail, name="message_detail"),
    path("queues/<deadletters_source:source>/<uuid:message_id>/run-now", messages.run_now, name="message_run_now"),
    path("queues/<deadletters_source:source>/<uuid:message_id>/stop", messages.stop, name="message_stop"),
    path(
        "queues/<deadletters_source:source>/<uuid:message_id>/dead-letter",
        messages.dead_letter,
        name="message_dead_letter",
    ),
    # Sources
    path("sources/", sources.source_list, name="source_list"),
    path("sources/add", sources.add, name="source_add"),
    path("sources/<slug:source_name>/", sources.detail, name="source_detail"),
    path("sources/<slug:source_name>/rotate", sources.rotate, name="source_rotate"),
    path("sources/<slug:source_name>/revoke", sources.revoke, name="source_revoke"),
    path("sources/<slug:source_name>/remove", sources.remove, name="source_remove"),
    # Audit log
    path("audit/", audit.action_list, name="audit_list"),
    re_path(r"^audit/export\.(?P<extension>jsonl|csv)$", exports.audit_log, name="audit_export"),
    # Monitoring (no login required; the metrics check a token)
    path("metrics", metrics.metrics, name="metrics"),
    path("healthz", health.healthz, name="healthz"),
    path("readyz", health.readyz, name="readyz"),
]
