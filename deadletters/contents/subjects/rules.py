"""The list of subject rules: those of the SUBJECT_RULES setting, and those that users have created."""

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

# One statement, so that the version is that of these rules.
_LOAD = """
SELECT deadletters_rules_version(%(digest)s, %(subject_types)s), coalesce(json_agg(r ORDER BY r.id), '[]')::text
  FROM deadletters_subject_rules r
"""


class RuleList(NamedTuple):
    """All rules, and a version that changes whenever their results could."""

    rules: list[SubjectRule]
    version: str


def load_rules() -> RuleList:
    ((version, rows),) = fetch_all(_LOAD, describe_settings())
    return _build_list(version, rows)


@lru_cache(maxsize=1)  # The version covers the setting too.
def _build_list(version: str, rows: str) -> RuleList:
    return RuleList([*list_configured_rules(), *(SubjectRule(**row) for row in json.loads(rows))], version)


def list_configured_rules() -> list[SubjectRule]:
    """Return the SUBJECT_RULES setting as unsaved rules."""
    fields = {"subject": "subject_type", "id": "expression", "source": "source", "type": "message_type"}
    return [SubjectRule(**{fields[key]: value for key, value in rule.items()}) for rule in conf().subject_rules]


def describe_settings() -> dict[str, Any]:
    """Return the fields of `SubjectSettings` for this process."""
    rules = conf().subject_rules
    text = json.dumps([get_view_version(), [sorted(rule.items()) for rule in rules]])
    return {"digest": sha256(text.encode()).hexdigest(), "subject_types": [rule["subject"] for rule in rules]}


def record_settings() -> None:
    """Store this process's settings, by which `deadletters_purge` tells whether the rules have seen a letter."""
    values = describe_settings()
    if not SubjectSettings.objects.filter(**values).exists():
        SubjectSettings.objects.update_or_create(pk=1, defaults=values)


@transaction.atomic
def create_rule(rule: SubjectRule, *, user: Any) -> None:
    """Save a new rule. The scan applies it to the existing letters.

    Raises:
        PermissionDenied: The user may not add rules for the rule's source.
        ValidationError: The rule is invalid or exists already.
    """
    actor = audit_log.authorize(user, permissions.ADD_SUBJECT_RULE, sources=rule.sources)
    with connection.cursor() as cursor:  # A second click must find the first one's rule.
        cursor.execute("LOCK TABLE deadletters_subject_rules IN SHARE ROW EXCLUSIVE MODE")
    rule.full_clean()
    rule.save()
    audit_log.record(actor=actor, action="subject_rule_added", after=model_to_dict(rule, exclude=["id"]))
