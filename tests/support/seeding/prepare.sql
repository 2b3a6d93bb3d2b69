-- Temporary functions and tables for letters.sql, created on each connection.

-- A reproducible pseudo-random number in [0, 1) for letter `n` and a salt: the low 52 bits of a hash, divided by 2^52.
CREATE OR REPLACE FUNCTION pg_temp.uniform(n bigint, salt bigint) RETURNS float8 LANGUAGE sql IMMUTABLE AS $$
    SELECT (hashint8extended(n, salt) & 4503599627370495)::float8 / 4503599627370496::float8
$$;

-- The age of letter `n`, as a fraction of the seeded period. Letter 1 is the oldest, with an age close to 1.
CREATE OR REPLACE FUNCTION pg_temp.age(n bigint, count bigint, salt bigint) RETURNS float8 LANGUAGE sql IMMUTABLE AS $$
    SELECT 1 - (n - pg_temp.uniform(n, salt + 1)) / count
$$;

-- A reproducible UUIDv7, so that sample ids have the same index locality as real ones. It consists of the time in
-- milliseconds and a hash of `name`. The two overlays set the UUID's version and variant digits.
CREATE OR REPLACE FUNCTION pg_temp.timed_id(name text, at timestamptz) RETURNS uuid LANGUAGE sql STABLE AS $$
    SELECT overlay(overlay(lpad(to_hex((extract(epoch FROM at) * 1000)::bigint), 12, '0') || right(md5(name), 20)
                           PLACING '7' FROM 13 FOR 1) PLACING '8' FROM 17 FOR 1)::uuid
$$;

-- The ID of letter `n`.
CREATE OR REPLACE FUNCTION pg_temp.letter_id(n bigint, count bigint, salt bigint, until timestamptz, span interval)
RETURNS uuid LANGUAGE sql STABLE AS $$
    SELECT pg_temp.timed_id('letter:' || salt || ':' || n, until - pg_temp.age(n, count, salt) * span)
$$;

-- loading.py fills these tables with the sample failure groups and the edge-case payloads.
CREATE TEMP TABLE IF NOT EXISTS seed_groups (
    number integer PRIMARY KEY, source_table text, message_type text, destination text, perspective_name text,
    cause text, failure_reason integer, attempts integer, error_text text, fingerprint text, version smallint,
    min_age float8, max_age float8
);
CREATE TEMP TABLE IF NOT EXISTS seed_bodies (number integer PRIMARY KEY, body jsonb, raw bytea, bytes integer);
TRUNCATE seed_groups, seed_bodies;
