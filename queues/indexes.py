"""Migration operations that change an index without blocking writes. Their migration needs `atomic = False`.

Unlike Django's `AddIndexConcurrently`, they can be repeated after an interruption, which leaves an invalid index or a
migration without its record. They also work in a transaction, in which a project without migrations creates our tables.
"""

# ruff: noqa: ARG002 - Django defines the arguments.

from django.db.backends.base.schema import BaseDatabaseSchemaEditor
from django.db.migrations import AddIndex, RemoveIndex
from django.db.migrations.state import ProjectState
from django.db.models import Model


class BuildIndex(AddIndex):
    def database_forwards(
        self, app_label: str, schema_editor: BaseDatabaseSchemaEditor, from_state: ProjectState, to_state: ProjectState
    ) -> None:
        model = to_state.apps.get_model(app_label, self.model_name)
        if self.allow_migrate_model(schema_editor.connection.alias, model):
            _replace_index(schema_editor, model, self.index.name)

    database_backwards = database_forwards


class DropIndex(RemoveIndex):
    def database_forwards(
        self, app_label: str, schema_editor: BaseDatabaseSchemaEditor, from_state: ProjectState, to_state: ProjectState
    ) -> None:
        model = to_state.apps.get_model(app_label, self.model_name)
        if self.allow_migrate_model(schema_editor.connection.alias, model):
            _replace_index(schema_editor, model, self.name)

    database_backwards = database_forwards


def _replace_index(editor: BaseDatabaseSchemaEditor, model: type[Model], name: str) -> None:
    """Drop the index `name` if it exists, and then build it if `model` declares it."""
    with editor.connection.cursor() as cursor:
        cursor.execute("SELECT pg_relation_size(to_regclass(%s)) = 0", [editor.quote_name(model._meta.db_table)])
        (is_unused,) = cursor.fetchone()
    # A concurrent build waits for every open transaction, which a first installation need not do.
    concurrently = not is_unused and not editor.connection.in_atomic_block
    editor.execute(f"DROP INDEX {'CONCURRENTLY' if concurrently else ''} IF EXISTS {editor.quote_name(name)}")
    for index in model._meta.indexes:
        if index.name == name:
            editor.add_index(model, index, concurrently=concurrently)  # type: ignore[call-arg]
