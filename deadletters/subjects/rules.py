"""Load and create subject rules, which extract a subject's ID from a message with a JMESPath expression.

Rules come from the SUBJECT_RULES setting and from the `SubjectRule` table. Together they have a version, a hash that
each letter records once the rules have run on it. When the version changes, `subjects.scan` runs the rules again.
"""

import json
from functools import lru_cache
from hashlib import sha256
from typing import Any, NamedTuple

from django.db import connection, transaction
from django.forms import model_to_dict

from deadletters.audit import log as audit_log
from deadletters.base import permissions
from deadletters.conf import conf
from deadletters.contents.payloads.letters import get_view_version
from deadletters.models import SubjectRule, SubjectSettings
from queues.db import fetch_all
from queues.read_cache import read_once

VERSION = 2
"""Increase this when the scan starts to store different results, so that it visits every letter again."""

# Read the version and the rules in one statement, so that a concurrent change cannot make them disagree.
_LOAD = """
SELECT deadletters_rules_version(%(digest)s, %(subject_types)s), coalesce(json_agg(r ORDER BY r.id), '[]')::text
  FROM deadletters_subject_rules r
"""


class RuleList(NamedTuple):
    """All subject rules, with a version hash that changes whenever the rules could give different results."""

    rules: list[SubjectRule]
    version: str


@read_once
def load_rules() -> RuleList:
    """Return the rules from the setting and from the database, with their version."""
    ((version, rows),) = fetch_all(_LOAD, describe_settings())
    return _build_list(version, rows)


@lru_cache(maxsize=1)  # `version` also changes with the SUBJECT_RULES setting, so the cache cannot go stale.
def _build_list(version: str, rows: str) -> RuleList:
    return RuleList([*list_configured_rules(), *(SubjectRule(**row) for row in json.loads(rows))], version)


def list_configured_rules() -> list[SubjectRule]:
    """Return the SUBJECT_RULES setting as unsaved rules."""
    fields = {"subject": "subject_type", "id": "expression", "source": "source", "type": "message_type"}
    return [SubjectRule(**{fields[key]: value for key, value in rule.items()}) for rule in conf().subject_rules]


def describe_settings() -> dict[str, Any]:
    """Summarize the settings that affect subject rules, as field values for the `SubjectSettings` row.

    "digest" is a hash of those settings. "subject_types" lists the types in the SUBJECT_RULES setting.
    """
    rules = conf().subject_rules
    text = json.dumps([VERSION, get_view_version(), [sorted(rule.items()) for rule in rules]])
    return {"digest": sha256(text.encode()).hexdigest(), "subject_types": [rule["subject"] for rule in rules]}


def record_settings() -> None:
    """Save a summary of this process's subject rule settings in the database, if it has changed.

    SQL functions cannot read Django settings. `deadletters_purge` needs the summary to compute the current version of
    the rules, and so to tell whether they have run on a letter.
    """
    values = describe_settings()
    if not SubjectSettings.objects.filter(**values).exists():
        SubjectSettings.objects.update_or_create(pk=1, defaults=values)


@transaction.atomic
def create_rule(rule: SubjectRule, *, user: Any) -> None:
    """Save a new rule. The background scan then applies it to the existing letters.

    Raises:
        PermissionDenied: The user may not add rules for the rule's source.
        ValidationError: The rule is invalid or exists already.
    """
    actor = audit_log.authorize(user, permissions.ADD_SUBJECT_RULE, sources=rule.sources)
    # Serialize concurrent requests, such as a double click, so that `full_clean` detects the duplicate rule.
    with connection.cursor() as cursor:
        cursor.execute("LOCK TABLE deadletters_subject_rules IN SHARE ROW EXCLUSIVE MODE")
    rule.full_clean()
    rule.save()
    audit_log.record(actor=actor, action="subject_rule_added", after=model_to_dict(rule, exclude=["id"]))
