"""Read and fingerprint untrusted error texts. Nothing here uses the database, and all of it runs in linear time."""
