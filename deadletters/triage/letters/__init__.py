"""List, search, annotate, edit, hold, give up, recover and delete dead letters.

Start with `actions`, the table of everything that an operator can do with a letter. `services` performs the actions,
and `queries` reads the data for the pages. `search` maintains the masked text that searches read.

Terms:

- A letter's *status* (`recovery_status`) is its state, such as open, held or recovering. Its *disposition*
  (`operator_disposition`) is an operator's decision about it, which overrides the recovery policies.
- A *triage action*, such as Hold or Assign, is an action that is defined by the columns that it sets.
- An *imported* letter comes from another system, such as Celery or a broker, and has an `origin`. The letters of the
  built-in queues have none.
- A *closed* letter is recovered, given up or *unconfirmed*: sent again, with no confirmation that it has succeeded.
- A *subject* is an entity that a letter affects, such as an order or a customer.
- An *occurrence* is one failure of a letter. A letter gains another each time that its recovered message fails again.
- A *recovery token* (`RecoveryToken`) records one recovery that was handed to another system. A *receipt* is the
  consumer's confirmation that it has processed that recovery.
- To *mask* a text is to replace its secrets, such as passwords, with a placeholder. A *letter's secrets* are the masked
  values of its message. They are also hidden wherever the letter's errors quote them.
- A *search entry* (`LetterSearchEntry`) stores a letter's masked text. To *index* a letter is to build its entry.
- A letter *blocks its stream* if the later messages of that stream wait until the letter is recovered or given up.
- `row_version` is a counter for optimistic locking. A service that is given an outdated value raises `StaleChange`.
"""
