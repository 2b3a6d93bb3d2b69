"""Convert an exception to a `Failure` that can be stored."""
