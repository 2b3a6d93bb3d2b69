"""The groups of version 0.1.0 are split and joined without losing triage, or setting off alerts and recoveries."""

import re
from datetime import UTC, datetime
from pathlib import Path

import pytest

from tests.support.host_project import load_dump

pytestmark = pytest.mark.slow

TIMESTAMP = re.compile(r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d(?:\.\d+)?\+00")


@pytest.mark.parametrize("scenario", ["split_and_join", "fail_during_upgrade"])
def test_upgraded_groups(old_host, scenario):
    # Alert rules see only recent events, so the rows are moved to the present.
    dump = Path(__file__).with_name("0.1.0-groups.sql").read_text()
    age = datetime.now(UTC) - datetime.fromisoformat(TIMESTAMP.findall(dump)[0])
    load_dump(old_host.database, TIMESTAMP.sub(lambda match: str(datetime.fromisoformat(match[0]) + age), dump))
    old_host.append("mysite/urls.py", 'urlpatterns += [path("api/", include("deadletters.api.urls"))]')
    old_host.manage("migrate")

    old_host.evaluate(f"from tests.system.host import upgraded_groups; upgraded_groups.{scenario}(sign_in())")
