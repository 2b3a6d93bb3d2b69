"""Install the queues in a project and its database: `migrate`, SQL definitions, system checks and fixtures.

Start with `migrating`.
"""
