"""The import pipeline, which turns the messages of every connector into dead letters. Start with `importer`.

Nothing here is specific to a broker. A new connector gets a folder beside this one.
"""
