"""Read what a letter contains: its error (`errors/`), its payload (`payloads/`) and its subjects (`subjects/`).

Start with `errors.fingerprints`, which chooses a letter's group, or `payloads.letters`, which masks a letter.
"""
