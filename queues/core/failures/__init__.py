"""Classify a handler's exception and convert it to a `Failure` that can be stored."""
