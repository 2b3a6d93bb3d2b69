"""Recognize a failure that release 0.1.0 would have put into a group whose letters can no longer show that."""

from hashlib import sha256
from itertools import product

from deadletters.common.stack_traces import clean_error_text, parse_error_text
from deadletters.contents.errors.fingerprints import cause_fingerprint
from deadletters.contents.errors.normalize import normalize_message
from queues.masking.text import mask_text


def list_previous_values(error_text: str | None, *, cause: str, reason: int, custom_key: str | None) -> set[str]:
    """Return the fingerprints of versions 2 and 3 that a failure may have had.

    That release found fewer causes, error codes and application frames, so each of them is also left out.
    """
    text = mask_text(clean_error_text(error_text or ""))
    if custom_key:
        keys = [f"custom:{mask_text(custom_key)}"]
    elif not text.strip():
        return {cause_fingerprint(cause, reason)}
    else:
        keys, whole_chain = [], parse_error_text(text)
        for chain, has_codes, has_frames in product((whole_chain, whole_chain[:1]), (True, False), (True, False)):
            signatures = []
            for exception in chain:
                code = exception.code.partition(", ")[0]  # That release stored no other code beside an HTTP status.
                name = f"{exception.type.replace('<locals>.', '')} [{code if has_codes else ''}]"
                signatures.append([name, *exception.frames] if has_frames else [name])
            parts = [*signatures[0], *sorted(set(map(" ".join, signatures)))]
            keys.append("\n".join(parts if has_frames else [*parts, normalize_message(chain[0].message).key]))
    return {sha256(key.encode("utf-8", "backslashreplace")).hexdigest()[:16] for key in keys}
