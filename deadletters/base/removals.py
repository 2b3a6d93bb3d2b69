"""Error messages for API fields and command-line options that have been removed.

Each message says what to do instead, which is more helpful than "Unknown field".
"""

from django.utils.translation import gettext_lazy as _

REMOVED_FIELDS = {
    "muted_until": _("A single letter can no longer be muted. Hold it, or mute its group."),
    "muted_until_build": _("Removed. Mute the group until a time, or hold it to stop automatic recovery."),
    "wait_seconds": _("Removed, because a run sends each letter once. To send letters again, add a recovery policy."),
    "accept_logged_errors": _(
        "Removed, because a task that returns has succeeded unless the workers' option logged_errors names it. "
        "If a letter's own error is harmless, give up the letter."
    ),
}
