"""URLconf of a minimal host project that mounts the dashboard under a prefix."""

from django.urls import include, path

urlpatterns = [path("triage/", include("deadletters.urls"))]
