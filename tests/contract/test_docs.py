"""The reference documentation matches the code, and its SQL examples run."""

import ast
import inspect
import pkgutil
import re
from argparse import PARSER, ArgumentParser
from dataclasses import asdict, fields
from datetime import timedelta
from importlib import import_module
from pathlib import Path

import pytest
from django.apps import apps
from django.core.management import load_command_class
from django.db import connection

import queues
from deadletters import connectors
from deadletters.conf import Conf
from deadletters.contrib.alerts.conf import AlertsConf
from deadletters.models import DeadLetter
from queues import testing
from queues.conf import QueueSettings
from queues.routers import list_app_labels
from tests.support import lifecycle_reference

ROOT = Path(__file__).parents[2]
REFERENCE = ROOT / "docs" / "reference"
OUR_VARIABLES = ("DEADLETTERS_", "DATABASE_URL", "CELERY_BROKER_URL")


def read_section(page: str, heading: str) -> str:
    return (REFERENCE / page).read_text().partition(f"\n## {heading}\n")[2].partition("\n## ")[0]


def read_first_column(section: str) -> list[str]:
    """Return the code spans in the first column of a section's tables."""
    return re.findall(r"`(.+?)`", " ".join(re.findall(r"^\| (`.*?) \|", section, re.MULTILINE)))


def get_documented_settings(heading: str) -> set[str]:
    return set(read_first_column(read_section("settings.md", heading)))


def get_documented_defaults(heading: str) -> dict[str, str]:
    """Return the code span that starts each setting's default. A default that is described in words is left out."""
    return dict(re.findall(r"^\| `(\w+)` \| `(.+?)`", read_section("settings.md", heading), re.MULTILINE))


SETTINGS_CLASSES = [("`QUEUES`", QueueSettings), ("`DEADLETTERS`", Conf), ("Alerts", AlertsConf)]


@pytest.mark.parametrize(("heading", "settings_class"), SETTINGS_CLASSES)
def test_every_setting_is_documented(heading: str, settings_class: type) -> None:
    assert get_documented_settings(heading) == {field.name.upper() for field in fields(settings_class)}


@pytest.mark.parametrize(("heading", "settings_class"), SETTINGS_CLASSES)
def test_documented_defaults_of_settings_are_the_real_ones(heading: str, settings_class: type) -> None:
    defaults = {name.upper(): value for name, value in asdict(settings_class()).items()}

    documented = {name: ast.literal_eval(text) for name, text in get_documented_defaults(heading).items()}

    assert documented == {
        name: list(value) if isinstance(value, tuple) else value
        for name, value in defaults.items()
        if name not in ("DEAD_LETTER_STORE", "JOURNAL_DIR")  # These depend on the project.
    }


def test_documented_defaults_of_environment_variables_are_the_real_ones() -> None:
    source = "\n".join(path.read_text() for path in (ROOT / "deadletters" / "standalone").rglob("*.py"))
    literals = re.findall(r'\benv\.\w+\(\s*"(\w+)",\s+(?:default=)?(\d+|True|False|"[^"]+")[,)]', source)
    defaults = {name: {"True": "on", "False": "off"}.get(text, text.strip('"')) for name, text in literals}

    documented = get_documented_defaults("Environment variables")

    assert defaults
    assert {name: documented.get(name) for name in defaults} == defaults


def list_subcommands(parser: ArgumentParser) -> list[str]:
    """Return the full names of a parser's subcommands, such as "runs pause"."""
    names = []
    for action in parser._actions:  # argparse has no public way to list them.
        if action.nargs == PARSER:
            for name, subparser in action.choices.items():
                names += [f"{name} {child}" for child in list_subcommands(subparser)] or [name]
    return names


@pytest.mark.parametrize(("app", "command"), [("deadletters", "dead_letters"), ("queues", "queues")])
def test_every_management_subcommand_is_documented(app: str, command: str) -> None:
    parser = load_command_class(app, command).create_parser("manage.py", command)

    usages = read_first_column(read_section("commands.md", f"`manage.py {command}`"))
    documented = {match[0] for usage in usages if (match := re.match(r"[a-z][a-z-]*( [a-z][a-z-]*)?", usage))}

    assert documented == set(list_subcommands(parser))


def test_every_environment_variable_is_documented() -> None:
    source = "\n".join(path.read_text() for path in (ROOT / "deadletters").rglob("*.py"))

    read = set(re.findall(r'(?:\benv\.\w+\(\s*|\benviron\.get\(|\bVARIABLE = )"([A-Z_]+)"', source))

    assert get_documented_settings("Environment variables") == {name for name in read if name.startswith(OUR_VARIABLES)}


def read_api_entries() -> list[tuple[str, str]]:
    """Return the dotted names in the Python API reference, each with its signature or an empty string."""
    pattern = r"^### `([\w.]+)`\n\n(?:```python\n(.*?)\n```)?"
    return re.findall(pattern, (REFERENCE / "api.md").read_text(), re.MULTILINE | re.DOTALL)


def list_testing_names() -> list[str]:
    """Return the public functions of `queues.testing`, and the names that it re-exports with `as`."""
    nodes = list(ast.walk(ast.parse(inspect.getsource(testing))))
    functions = [node.name for node in nodes if isinstance(node, ast.FunctionDef) and not node.name.startswith("_")]
    return functions + [node.name for node in nodes if isinstance(node, ast.alias) and node.asname == node.name]


def list_public_modules() -> list[str]:
    first_cells = re.findall(r"^\|([^|]*)\|", read_section("api.md", "Public import paths"), re.MULTILINE)
    return re.findall(r"`(.+?)`", " ".join(first_cells))


@pytest.mark.parametrize("module", list_public_modules())
def test_public_module_can_be_imported(module: str) -> None:
    assert import_module(module).__name__ == module


def test_examples_import_only_public_modules() -> None:
    text = "\n".join(path.read_text() for path in [ROOT / "README.md", *ROOT.glob("docs/**/*.md")])
    imported = re.findall(r"""(?:^ *|["'])(?:from|import) ((?:queues|deadletters)[\w.]*)""", text, re.MULTILINE)

    assert "queues" in imported
    assert set(imported) <= set(list_public_modules())


def test_every_public_name_is_documented() -> None:
    public = [f"queues.{name}" for name in queues.__all__] + [f"queues.testing.{name}" for name in list_testing_names()]

    assert sorted(name for name, _ in read_api_entries()) == sorted(public)


@pytest.mark.parametrize(("name", "signature"), [pytest.param(*entry, id=entry[0]) for entry in read_api_entries()])
def test_documented_signature_is_the_real_one(name: str, signature: str) -> None:
    target = pkgutil.resolve_name(name)
    if not signature:
        assert inspect.isclass(target), "Only a class may be documented without its signature."
        return
    namespace = {"UNSET": ..., "DEFAULT_LIMITS": ..., "timedelta": timedelta}
    exec(f"def {signature}: ...", namespace)

    documented = inspect.signature(namespace[target.__name__]).parameters.values()
    real = inspect.signature(target).parameters.values()

    assert [(each.name, each.kind) for each in documented] == [(each.name, each.kind) for each in real]
    for ours, theirs in zip(documented, real, strict=True):
        if theirs.default is theirs.empty or isinstance(theirs.default, int | str | tuple | timedelta | None):
            assert ours.default == theirs.default, ours.name


@pytest.mark.parametrize("name", [name for name, signature in read_api_entries() if signature])
def test_every_argument_is_described_below_its_signature(name: str) -> None:
    entry = (REFERENCE / "api.md").read_text().partition(f"\n### `{name}`\n")[2].partition("\n#")[0]
    description = entry.partition("\n```\n")[2]

    arguments = inspect.signature(pkgutil.resolve_name(name)).parameters
    undescribed = [argument for argument in arguments if f"`{argument}`" not in description]

    assert undescribed == []


def test_every_public_name_for_connectors_is_documented_and_can_be_imported() -> None:
    signatures = read_first_column(read_section("connectors.md", "Python API"))

    assert sorted(signature.partition("(")[0] for signature in signatures) == sorted(connectors.__all__)
    assert all(getattr(connectors, name) for name in connectors.__all__)


def test_lifecycle_reference_shows_the_current_tables() -> None:
    assert lifecycle_reference.PAGE.read_text() == lifecycle_reference.render_page()


def read_diagram(heading: str) -> str:
    """Return the first code block under a heading of the architecture page."""
    return (ROOT / "docs" / "architecture.md").read_text().partition(f"\n## {heading}\n")[2].split("```")[1]


def test_architecture_names_existing_functions_and_tests() -> None:
    page = (ROOT / "docs" / "architecture.md").read_text()
    rows = re.findall(r"\| `(\w+)` \| `(\S+\.py)` \| `(tests/\S+\.py)` \|", page)

    assert rows
    for name, path, test in rows:
        assert re.search(rf"(def|class) {name}[(\[]", (ROOT / path).read_text()), f"{path} has no {name}"
        assert (ROOT / test).exists()


def test_architecture_shows_every_package() -> None:
    packages = {path.parent.name for app in ("deadletters", "queues") for path in ROOT.glob(f"{app}/*/__init__.py")}

    assert packages <= set(re.findall(r"(\w+)/", read_diagram("Packages")))


def test_architecture_shows_exactly_the_tables() -> None:
    diagram = read_diagram("Tables").replace(" d_", " deadletters_").replace(" q_", " queues_")
    models = [model for label in list_app_labels() for model in apps.get_app_config(label).get_models()]

    tables = {model._meta.db_table for model in models} | {"queues_identity"}  # It has no model.
    assert set(re.findall(r"\w+_\w+", diagram)) == tables


def test_documented_make_targets_exist() -> None:
    targets = set(re.findall(r"^([\w-]+):", (ROOT / "Makefile").read_text(), re.MULTILINE))
    text = "\n".join(path.read_text() for path in [*ROOT.glob("*.md"), *(ROOT / "docs").rglob("*.md")])
    documented = set(re.findall(r"(?:^|`)make ([\w-]+)", text, re.MULTILINE))

    assert {"run", "test"} <= documented <= targets


@pytest.mark.django_db
def test_sql_examples_send_and_dead_letter_a_message() -> None:
    with connection.cursor() as cursor:
        for statement in re.findall(r"```sql\n(.*?)```", (REFERENCE / "tables.md").read_text(), re.DOTALL):
            cursor.execute(statement)

    letter = DeadLetter.objects.get()
    assert (letter.message_type, letter.error_text) == ("shop.CalculateTax", "Connection refused")
    assert letter.failure_detail == {"subjects": [{"type": "order", "id": "1042"}]}


def flatten_setting(value: object, path: tuple[object, ...] = ()) -> set[str]:
    """Return one string for each value and list item in a nested setting."""
    if isinstance(value, dict):
        return {entry for key, item in value.items() for entry in flatten_setting(item, (*path, key))}
    return {repr((path, item)) for item in (value if isinstance(value, list) else [value])}


def test_settings_examples_add_to_each_other(monkeypatch: pytest.MonkeyPatch) -> None:
    install = ROOT / "docs/how-to/install.md"
    tutorial = ROOT / "docs/tutorial-queues.md"  # It starts a project of its own.
    pages = [install, ROOT / "README.md", *sorted(set((ROOT / "docs").rglob("*.md")) - {install, tutorial})]
    namespace: dict[str, object] = {"INSTALLED_APPS": []}
    configured: set[str] = set()

    for page in pages:
        for block in re.findall(r"^```python[^\n]*\n(.*?)^```", page.read_text(), re.MULTILINE | re.DOTALL):
            if not re.search(r"^(DEADLETTERS|QUEUES)\b", block, re.MULTILINE):
                continue
            for variable in re.findall(r'os\.environ\["(\w+)"\]', block):
                monkeypatch.setenv(variable, "secret")
            exec(block, namespace)
            current = flatten_setting({name: namespace.get(name, {}) for name in ("DEADLETTERS", "QUEUES")})
            assert configured <= current, page.name
            configured = current
