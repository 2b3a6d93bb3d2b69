"""The pages of dead letters.

Start with `listing`, the list of letters, and then `detail`, the page of one letter. `actions` has the views that act
on one letter, and `action_forms` has their forms. `rows` acts on one row of the list, and `bulk` on many letters.
"""
