"""Recovery policies: which dead letters are recovered automatically, when and how often. Start with `decisions`."""
