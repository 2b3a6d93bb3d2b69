"""Read-only queries about dead letters. Start with `pages` for the list, and with `detail` for a letter's page.

`listing` turns a filter into querysets. An action selects its letters through `omissions`, which refuses to miss any.
"""
