"""Decorators, forms and helpers that the dashboard's views share.

Start with `decorators`, which guard every view. Then read `http` for requests and responses, and `forms` for the base
classes of action forms.
"""
