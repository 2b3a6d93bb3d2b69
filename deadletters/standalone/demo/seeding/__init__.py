"""Bulk generation of sample dead letters, for `manage.py seed_dead_letters`."""
