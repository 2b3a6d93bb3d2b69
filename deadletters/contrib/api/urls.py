"""The API's URLs. A host project adds `path("dead-letters/api/v1/", include("deadletters.contrib.api.urls"))`."""

from django.apps import apps
from django.core.exceptions import ImproperlyConfigured
from django.urls import path, re_path

# This comes first, because the views cannot be imported without the app.
if not apps.is_installed("deadletters.contrib.api"):
    raise ImproperlyConfigured('The API\'s URLs need "deadletters.contrib.api" and "knox" in INSTALLED_APPS.')

from deadletters.contrib.api import pauses, views, workers
from deadletters.contrib.api.responses import not_found
from deadletters.contrib.api.schema import Schema

app_name = "deadletters_api"

# The URLs that the OpenAPI schema describes.
endpoints = [
    path("letters/", views.LetterList.as_view(), name="letter_list"),
    path("letters/<uuid:dead_letter_id>/", views.LetterDetail.as_view(), name="letter_detail"),
    path("letters/<uuid:dead_letter_id>/recover/", views.LetterRecover.as_view(), name="letter_recover"),
    path("letters/<uuid:dead_letter_id>/notes/", views.LetterNotes.as_view(), name="letter_notes"),
    path("groups/", views.GroupList.as_view(), name="group_list"),
    path("groups/<uuid:group_id>/", views.GroupDetail.as_view(), name="group_detail"),
    path("groups/<uuid:group_id>/notes/", views.GroupNotes.as_view(), name="group_notes"),
    path("subjects/", views.SubjectList.as_view(), name="subject_list"),
    path("subjects/notes/", views.SubjectNotes.as_view(), name="subject_notes"),
    path("subjects/erasure/", views.SubjectErasure.as_view(), name="subject_erasure"),
    path("runs/", views.RunList.as_view(), name="run_list"),
    path("runs/<uuid:run_id>/", views.RunDetail.as_view(), name="run_detail"),
    path("runs/<uuid:run_id>/preview/", views.RunPreview.as_view(), name="run_preview"),
    path("runs/<uuid:run_id>/items/", views.RunItems.as_view(), name="run_items"),
    path("runs/<uuid:run_id>/start/", views.RunStart.as_view(), name="run_start"),
    path("runs/<uuid:run_id>/pause/", views.RunPause.as_view(), name="run_pause"),
    path("runs/<uuid:run_id>/resume/", views.RunResume.as_view(), name="run_resume"),
    path("runs/<uuid:run_id>/end-wait/", views.RunEndWait.as_view(), name="run_end_wait"),
    path("runs/<uuid:run_id>/stop/", views.RunStop.as_view(), name="run_stop"),
    path("pauses/", pauses.PauseList.as_view(), name="pause_list"),
    path("recovery/pause/", pauses.RecoveryPause.as_view(), name="recovery_pause"),
    path("recovery/resume/", pauses.RecoveryResume.as_view(), name="recovery_resume"),
    path("queues/pause/", pauses.QueuePause.as_view(), name="queue_pause"),
    path("queues/resume/", pauses.QueueResume.as_view(), name="queue_resume"),
    path("audit/", views.AuditList.as_view(), name="audit_list"),
    path("sources/", views.SourceList.as_view(), name="source_list"),
    path("sources/<str:source>/letters/", views.SourceLetters.as_view(), name="source_letters"),
    path("receipts/", views.Receipts.as_view(), name="receipts"),
    path("worker/records/", workers.Records.as_view(), name="worker_records"),
    path("worker/claims/", workers.Claims.as_view(), name="worker_claims"),
    path("worker/heartbeats/", workers.Heartbeats.as_view(), name="worker_heartbeats"),
    path("worker/checks/", workers.Checks.as_view(), name="worker_checks"),
]

urlpatterns = [
    *endpoints,
    path("schema/", Schema.as_view(patterns=endpoints), name="schema"),
    re_path(r"^.+/$", not_found),  # A URL without the final slash is left to APPEND_SLASH.
]
