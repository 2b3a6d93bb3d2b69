"""Conditions for the letters that legal holds protect. See `sql/purge.sql`."""

from django.db.models import BooleanField, Func

# OFFSET forces a lookup by key. As a join, the view may be read in full for each letter.
IS_LEGALLY_HELD = Func(
    "dead_letter_id",
    template="EXISTS (SELECT FROM deadletters_legally_held h WHERE h.dead_letter_id = %(expressions)s OFFSET 0)",
    output_field=BooleanField(),
)
"""The condition that the letter in a row's `dead_letter_id` is under a legal hold."""
