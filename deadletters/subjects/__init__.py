"""Link letters to their subjects, and look subjects up. A subject is what a letter is about, such as an order.

Start with `rules`. `expressions` evaluates one rule, `finding` runs the rules on letters, and `scan` stores the
results. `listing` and `queries` read subjects for the pages. `holds` and `erased` enforce legal holds and erasures.

Terms:

- Subject rule: A JMESPath expression that extracts a subject's ID from a message, such as `arguments.order_id`.
- Document: The masked payload and headers of a letter, in the form that rules search.
- Finding: The result of running the rules on one letter.
- Masked subject: A subject that a rule would find without masking. It is never stored or shown, but a legal hold
  and an erasure cover it.
- Secret ID: The ID of a subject that a failure has named, and that is masked in the payload. See `secret_ids`.
- Rules version: A hash of all the rules. A letter is *unseen* until the current version has been tried on it.
- Scan: The background job that applies the rules to unseen letters.
- Subject key: A hash of a subject's type and ID, by which the subject is indexed.
- Roll-up: The job that adds recent changes (`SubjectDelta`) to the stored letter counts (`SubjectCount`).
"""
