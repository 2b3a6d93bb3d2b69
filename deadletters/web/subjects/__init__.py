"""The pages about subjects.

Start with `detail`, the page of one subject.
"""
