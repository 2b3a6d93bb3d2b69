"""Convert an exception to a `Failure` that can be stored. The dashboard groups failures in `contents.errors`."""
