"""A group's links to the team's repository and tracker."""

from datetime import timedelta
from typing import Any

from django.db.models import Min

from deadletters.base.display import links
from deadletters.base.labels import display_name
from deadletters.models import DeadLetter, FailureGroup, Generation, GroupHour
from deadletters.triage.groups.queries import sources
from deadletters.triage.groups.queries.group_rows import GroupRow
from deadletters.triage.letters import sharing
from queues.conf import UNVERSIONED

MAX_SOURCES = 5
MAX_TITLE_LENGTH = 120
EXCERPT_LENGTHS = (sharing.EXCERPT_LENGTH, 2_400, 1_800, 1_200, 600, 300, 60)
"""The first of these with which the URL is short enough is used. A character takes up to 12 when it is encoded."""


def list_comparisons(row: GroupRow) -> list[dict[str, Any]]:
    """Return the "source", first "build", "previous" build and "url" for each source that has a link."""
    group = row.group
    source_tables = [row.source] if row.source else row.all_sources.by_source
    latest_types = {group_type.source: group_type.name for group_type in reversed(row.source_types)}
    linked_sources = []
    for source in source_tables:
        templates = links.get_templates(source, latest_types.get(source, group.message_type))
        if "compare" in templates:
            linked_sources.append((source, templates))

    comparisons = []
    for source, templates in linked_sources[:MAX_SOURCES]:
        first = _find_first_build(group, source)
        if not first:
            continue
        earlier = Generation.objects.filter(
            source=first.source, service=first.service, first_seen_at__lt=first.first_seen_at
        )
        previous = earlier.exclude(build=UNVERSIONED).order_by("-first_seen_at").first()
        if previous and (url := links.get_compare_url(templates, previous.build, first.build)):
            comparisons.append({"source": source, "build": first.build, "previous": previous.build, "url": url})
    return comparisons


def _find_first_build(group: FailureGroup, source: str) -> Generation | None:
    """Return the build on which a source first failed in a group, or None if that is unknown."""
    fingerprints = group.fingerprints.values("fingerprint")
    hours = GroupHour.objects.filter(fingerprint__in=fingerprints, source_table=source, occurrence_count__gt=0)
    first_hour = hours.aggregate(first=Min("hour"))["first"]
    seen = sources.get_seen(source, [group.pk]).get(group.pk)
    if not first_hour or not seen:
        return None
    if seen.first < first_hour - timedelta(hours=1):  # The hourly counts of the first failures have expired.
        return None
    names = set(hours.filter(hour=first_hour).values_list("generation", flat=True))
    builds = list(sources.get_builds(source).filter(build__in=names).order_by("first_seen_at"))
    if names != {build.build for build in builds}:
        return None
    # Several services can use one name. The project's workers report every deploy, and a connector may not.
    same_name_builds = [build for build in builds if build.build == builds[0].build]
    return min(same_name_builds, key=lambda build: (build.source != "", group.message_type not in build.types))


def get_issue_url(group: FailureGroup, letter: DeadLetter, group_url: str) -> str:
    """Return the URL of a new issue with the masked error of one of a `described` group's letters, or ""."""
    templates = links.get_templates(letter.source_table, letter.message_type)
    if "issue" not in templates:
        return ""
    title = " ".join(f"{display_name(group.title)} in {display_name(letter.message_type)}".split())
    title = title[:MAX_TITLE_LENGTH].replace("@", "\N{FULLWIDTH COMMERCIAL AT}")
    description = sharing.describe_failure(letter)
    for length in EXCERPT_LENGTHS:
        if url := links.get_issue_url(templates, title, sharing.format_markdown(group_url, description, length)):
            return url
    return ""
