"""Exceptions raised by the services, and helpers for Django's `ValidationError`.

Services raise `ValidationError` for invalid input and `Model.DoesNotExist` for missing rows. The classes here cover
conflicts and unreadable requests, for which Django has no exception.
"""

from django.core.exceptions import NON_FIELD_ERRORS, ValidationError
from django.forms import BaseForm
from django.utils.translation import gettext as _

from deadletters.base.labels import get_title


class DeadLettersError(Exception):
    """Base class for this app's exceptions."""


class StaleChange(DeadLettersError):
    """The row changed after the user loaded it."""


class UnreadableBody(DeadLettersError):
    """A request's body cannot be read. `status` is the HTTP status, and `code` is the API's error code."""

    def __init__(self, status: int, code: str, message: str) -> None:
        super().__init__(message)
        self.status, self.code = status, code


class AlreadyPaused(DeadLettersError):
    """The user tried to add a pause that duplicates one of their own pauses."""


def field_error(field: str, problem: str, *, code: str = "invalid") -> ValidationError:
    """Build a `ValidationError` for one field.

    The message starts with the field's label, so it also makes sense outside a form, for example in the CLI.

    Args:
        field: The field name, such as "rate".
        problem: The rest of the sentence, such as "must be a number".
        code: The error code.
    """
    # Translators: a field label and its error, such as "Rate" and "must be a number".
    message = _("%(field)s %(problem)s.") % {"field": get_title(field), "problem": problem}
    return ValidationError({field: ValidationError(message, code=code)})


def reason_required(purpose: str) -> ValidationError:
    """Build the error for a missing comment in the `reason` field.

    `purpose` completes the sentence "Enter a comment …", for example "to purge letters".
    """
    message = _("Enter a comment %(purpose)s.") % {"purpose": purpose}
    return ValidationError({"reason": ValidationError(message, code="required")})


def error_message(error: Exception) -> str:
    """Return an exception's text for display.

    The messages of a `ValidationError` are joined with spaces, because `str()` would show them as a list or dict.
    """
    return " ".join(error.messages) if isinstance(error, ValidationError) else str(error)


def error_field(error: ValidationError) -> str:
    """Return the name of the first invalid field, or "" if the error is not tied to a field."""
    return next(iter(getattr(error, "error_dict", ())), "")


def add_service_error(form: BaseForm, error: ValidationError) -> None:
    """Add a service's error to a form. Errors for fields that the form lacks become non-field errors."""
    for name, errors in getattr(error, "error_dict", {NON_FIELD_ERRORS: [error]}).items():
        form.add_error(name if name in form.fields else None, ValidationError(errors))
