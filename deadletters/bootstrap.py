"""Create the default auth groups and recovery policies after `migrate`.

Existing rows are not modified, so changes made by an administrator are preserved. The exception is a new permission in
`NEW_PERMISSIONS`, which is granted once.
"""

from collections.abc import Collection, Sequence
from typing import Any

from django.apps import AppConfig
from django.apps import apps as global_apps
from django.apps.registry import Apps
from django.db import DEFAULT_DB_ALIAS, router

from deadletters.core.permissions import GROUPS, MANAGE_SOURCES
from deadletters.policies.defaults import DEFAULT_POLICIES
from queues.migrating import has_table, is_migrated

APP_LABELS = ("deadletters", "queues")
NEW_PERMISSIONS = {"0011_remote_sources": MANAGE_SOURCES}
"""The permissions that a migration introduces. When it is applied, the default groups get those that `GROUPS` lists."""


def after_migrate(
    app_config: AppConfig, using: str, apps: Apps = global_apps, plan: Sequence[Any] | None = None, **_: Any
) -> None:
    """Handle `post_migrate`."""
    from django.contrib.auth.models import Group

    has_letters = is_migrated("deadletters", using)
    if has_letters:
        create_default_policies(using, apps)
    # A router may keep the groups in another database. They are then created when that database is migrated.
    if using == router.db_for_write(Group) and (has_letters or using != DEFAULT_DB_ALIAS) and has_table("auth.Group"):
        applied = [step.name for step, is_undone in plan or () if step.app_label == "deadletters" and not is_undone]
        create_auth_groups(app_config, using, {new for name in applied for new in NEW_PERMISSIONS.get(name, ())})


def create_auth_groups(app_config: AppConfig, using: str, new_permissions: Collection[str] = ()) -> None:
    """Create the missing auth groups with their permissions, and give the others their share of `new_permissions`.

    The permissions are created first, because Django's own receiver may run later, depending on INSTALLED_APPS.
    """
    from django.contrib.auth.management import create_permissions
    from django.contrib.auth.models import Group, Permission

    for app in (app_config, global_apps.get_app_config("queues")):
        create_permissions(app, using=using, verbosity=0)
    for name, permissions in GROUPS.items():
        group, created = Group.objects.using(using).get_or_create(name=name)
        if granted := [name for name in permissions if created or name in new_permissions]:
            available = Permission.objects.using(using).filter(content_type__app_label__in=APP_LABELS)
            by_name = {
                f"{permission.content_type.app_label}.{permission.codename}": permission
                for permission in available.select_related("content_type")
            }
            group.permissions.add(*(by_name[name] for name in granted if name in by_name))


def delete_auth_groups(**_: Any) -> None:
    """Handle `before_removal`: delete the default groups, except those that also grant the host's own permissions."""
    from django.contrib.auth.models import Group, Permission

    if has_table("auth.Group"):
        other_permissions = Permission.objects.exclude(content_type__app_label__in=APP_LABELS)
        groups = Group.objects.filter(name__in=GROUPS, permissions__content_type__app_label__in=APP_LABELS)
        groups.exclude(permissions__in=other_permissions).delete()


def create_default_policies(using: str, apps: Apps = global_apps) -> None:
    """Create the default recovery policies if the database has no policy at all."""
    policy_model = apps.get_model("deadletters", "RecoveryPolicy")
    policies = policy_model.objects.using(using)
    if policies.exists():
        return
    policies.bulk_create(
        [policy_model(**values) for values in DEFAULT_POLICIES],
        ignore_conflicts=True,  # migrate may run concurrently
    )
