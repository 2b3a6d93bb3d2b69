"""Static file storage that also hashes the paths in JavaScript imports."""

from whitenoise.storage import CompressedManifestStaticFilesStorage

MODULES = "deadletters/js/*.js"
IMPORT = r"""(?P<matched>import (?P<names>(?:\{[^}]*\} from )?)"(?P<url>\./[^"]+)";)"""


class ModuleStorage(CompressedManifestStaticFilesStorage):  # type: ignore[misc]  # whitenoise is untyped
    """Rewrites imports so that a browser never combines a new module with a stale cached one.

    Django's `support_js_module_import_aggregation` fails on a django-htmx file, so this covers only our modules.
    """

    patterns = (*CompressedManifestStaticFilesStorage.patterns, (MODULES, ((IMPORT, 'import %(names)s"%(url)s";'),)))
