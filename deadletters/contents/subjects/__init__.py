"""Subjects: the rules that find them, their queries, legal holds, and the memory of erased subjects."""
