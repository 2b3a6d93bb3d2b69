"""The import pipeline, which turns the messages of every connector into dead letters."""
