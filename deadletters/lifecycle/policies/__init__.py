"""Recovery policies: which dead letters are recovered automatically, when and how often.

Start with `decisions`, which asks the database what happens next to a letter. When a policy changes, `simulate`
previews the effect and `apply` updates the existing letters. Both find the letters with `queries`. `defaults` has the
policies of a new database.

Terms:

- A policy's *selectors* (`RecoveryPolicy.SELECTORS`) are the fields by which it matches letters, such as the source and
  the error class. A letter's *facts* (`LetterFacts`) are the values that the selectors are compared with.
- A policy's *scope* (`queries.PolicyScope`) is a subset of its selectors. Searching by the scope finds the letters that
  the policy may match.
"""
