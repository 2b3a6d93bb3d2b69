"""Read and fingerprint untrusted error texts, without the database and in linear time. Start with `fingerprints`."""
