"""Deploy markers in the trend charts."""

import pytest
from django.utils import timezone

from deadletters.models import Generation
from deadletters.triage.groups.queries.trends import LAST_HOUR, get_overall_trend


@pytest.mark.django_db
def test_only_named_builds_are_marked_as_deploys():
    for build in ("unversioned", "b-2"):
        Generation.objects.create(service="shop", build=build)

    chart = get_overall_trend(LAST_HOUR, now=timezone.now())

    assert [mark.label.partition(",")[0] for mark in chart.marks] == ["b-2"]
