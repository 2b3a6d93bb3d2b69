"""Deploy markers in the trend charts."""

import pytest
from django.utils import timezone

from deadletters.triage.groups.queries.trends import LAST_HOUR, get_overall_trend
from tests.support.factories import create_build


@pytest.mark.django_db
def test_only_named_builds_are_marked_as_deploys():
    for build in ("unversioned", "b-2"):
        create_build(service="shop", build=build)

    chart = get_overall_trend(LAST_HOUR, now=timezone.now())

    assert [mark.label.partition(",")[0] for mark in chart.marks] == ["b-2"]
