"""The dashboard's views and forms. `deadletters.urls` lists them, and `templates/deadletters/` has their HTML.

Start with `letters.listing`. `common/` has the decorators and helpers that every view uses.
"""
