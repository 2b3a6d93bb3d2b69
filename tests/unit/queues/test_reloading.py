"""The files that the development command watches."""

from queues.management.reloading import ProjectReloader


def test_modules_are_watched_before_their_import_but_other_files_are_not(tmp_path, monkeypatch):
    modules = {
        tmp_path / name for name in ("shop/__init__.py", "shop/handlers/mail.py", "shop/services/billing/card.py")
    }
    others = {
        tmp_path / name
        for name in ("venv/lib/six.py", "shop/.#handlers.py", "debug.log", "shop/node_modules/gyp/main.py")
    }
    for path in modules | others:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.touch()
    monkeypatch.syspath_prepend(tmp_path)

    assert {path for path in ProjectReloader().watched_files() if path.is_relative_to(tmp_path)} == modules
