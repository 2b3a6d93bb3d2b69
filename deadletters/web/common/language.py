"""Choose one language for a dashboard page.

The dashboard has no translations of its own. In a German project, Django's catalogues would still translate its form
errors, its dates and a few labels such as "Delete". A page is therefore in English, unless the project translates it.
"""

from django.conf import settings
from django.http import HttpRequest
from django.utils import translation

SAMPLE_TEXT = translation.gettext_noop("Recovery runs")
"""A text that Django's catalogues lack. A language in which it is translated has a catalogue for the dashboard."""


def get_page_language() -> str | None:
    """Return the language in which to render a page, given the active language. None means no translation."""
    sample = translation.gettext(SAMPLE_TEXT)
    if sample != SAMPLE_TEXT:
        # For a language without a catalogue, Django falls back to the catalogue of LANGUAGE_CODE.
        with translation.override(settings.LANGUAGE_CODE):
            is_default = translation.gettext(SAMPLE_TEXT) == sample
        return settings.LANGUAGE_CODE if is_default else translation.get_language()
    language = translation.get_language()
    if language is None or language.partition("-")[0] == "en":
        return language
    # `i18n_patterns` puts the active language into every URL, so the language must be one that the project serves.
    try:
        return translation.get_supported_language_variant("en")
    except LookupError:
        return None


def use_host_language(request: HttpRequest) -> translation.override:
    """Activate the language of the host project's own pages, to build a URL that may have a language prefix."""
    return translation.override(getattr(request, "LANGUAGE_CODE", settings.LANGUAGE_CODE))
