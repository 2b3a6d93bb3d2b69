"""The pages about subjects. A subject is the thing that a message is about, such as order 42.

Start with `detail`, the page of one subject.
"""
