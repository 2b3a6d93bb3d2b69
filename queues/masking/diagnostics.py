"""Mask the log and the variables of a failed attempt."""

import json
from collections.abc import Callable

from deadletters.common.diagnostics.stored import Diagnostics, Frame
from queues.masking.documents import MaskedJSON, mask_json
from queues.masking.quoted import Secrets
from queues.masking.text import mask_text


def mask_diagnostics(diagnostics: Diagnostics, hide: Callable[[str], str]) -> Diagnostics:
    """Return a copy in which secrets are masked by name and by format.

    The value of a variable such as `password` is also masked where the log or another variable repeats it.

    Args:
        hide: Masks the secrets of the attempt's message in a text, as `Secrets.hide` does.
    """
    documents = [mask_json(json.dumps(dict(frame.variables))) for frame in diagnostics.frames]
    own_secrets = Secrets(*documents)
    frames = list(map(_mask_frame, diagnostics.frames, documents, strict=True))
    hidden = Diagnostics(diagnostics.log, frames).rewrite(lambda text: own_secrets.hide(hide(text)))
    log = [
        line._replace(level=mask_text(line.level), logger=mask_text(line.logger), message=mask_text(line.message))
        for line in hidden.log
    ]
    return Diagnostics(log, hidden.frames)


def _mask_frame(frame: Frame, variables: MaskedJSON) -> Frame:
    return Frame(
        mask_text(frame.file),
        frame.line,
        mask_text(frame.function),
        {mask_text(name): mask_text(type_name) for name, type_name in frame.types.items()},
        variables.value if isinstance(variables.value, dict) else {},
        [mask_text(name) for name in frame.statement],
    )
