-- Fingerprints for letters that are written by SQL. See contents/errors/fingerprints.py for the versions. No locks.

-- Version 1, compatible with Whizbang. It must not change.
--
-- Hashes the first capitalized name on the first line and the first three non-framework frames (`   at NAME`) within
-- the first 262,144 characters. Returns 16 hexadecimal characters of the SHA-256, or NULL for NULL. Never raises.
CREATE FUNCTION deadletters_error_fingerprint(p_error text) RETURNS varchar
LANGUAGE sql IMMUTABLE STRICT PARALLEL SAFE AS $$
    SELECT left(encode(sha256(convert_to(array_to_string(
               coalesce(substring(lines[1] FROM '[A-Z][A-Za-z0-9_]+(?:\.[A-Z][A-Za-z0-9_]+)*'), '') || ARRAY(
                   SELECT f.frame
                     FROM unnest(lines) WITH ORDINALITY AS l(line, number)
                    CROSS JOIN LATERAL (SELECT substring(l.line FROM '^\s+at\s+([^\s(]+)') AS frame) f
                    WHERE l.number > 1
                      AND f.frame !~ '^(?:(?:Microsoft|System|Npgsql)\.|Whizbang\.Core\.(?:Workers|Messaging\.Internal)\.)'
                    ORDER BY l.number
                    LIMIT 3),
               ':'), 'UTF8')), 'hex'), 16)
      FROM (SELECT string_to_array(left(p_error, 262144), E'\n') AS lines) s
$$;

CREATE FUNCTION deadletters_error_fingerprint_version() RETURNS smallint
LANGUAGE sql IMMUTABLE PARALLEL SAFE AS $$ SELECT 1::smallint $$;

-- Version 2, for letters without an error text.
CREATE FUNCTION deadletters_cause_fingerprint(p_cause text, p_reason integer) RETURNS varchar
LANGUAGE sql IMMUTABLE PARALLEL SAFE AS $$
    SELECT left(encode(sha256(convert_to(
               'cause:' || coalesce(p_cause, '') || ':' || coalesce(p_reason, {{FailureReason.UNKNOWN}}), 'UTF8')), 'hex'), 16)
$$;

-- Returns true if a letter's fingerprint is about to be replaced. Must match `HAS_OUTDATED_FINGERPRINT` in Python.
CREATE FUNCTION deadletters_is_outdated(p_version smallint, p_checked_at timestamptz, p_error text) RETURNS boolean
LANGUAGE sql IMMUTABLE PARALLEL SAFE AS $$
    SELECT p_version = 1 AND p_checked_at IS NULL OR p_version = 2 AND (p_error IS NULL OR p_error ~ '^\s*$')
$$;

-- Ensure that every letter has a fingerprint and a version. A fingerprint without a version is treated as version 1.
CREATE FUNCTION deadletters_set_fingerprint() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    IF NEW.error_fingerprint IS NOT NULL THEN
        NEW.error_fingerprint_version := 1;
    ELSIF NEW.error_text ~ '\S' THEN
        NEW.error_fingerprint := deadletters_error_fingerprint(NEW.error_text);
        NEW.error_fingerprint_version := deadletters_error_fingerprint_version();
    ELSE
        NEW.error_fingerprint := deadletters_cause_fingerprint(NEW.cause, NEW.failure_reason);
        NEW.error_fingerprint_version := 2;
    END IF;
    NEW.fingerprint_checked_at := NULL;
    RETURN NEW;
END $$;
CREATE TRIGGER deadletters_set_fingerprint BEFORE INSERT OR UPDATE ON wh_dead_letters
    FOR EACH ROW WHEN (NEW.error_fingerprint IS NULL OR NEW.error_fingerprint_version IS NULL)
    EXECUTE FUNCTION deadletters_set_fingerprint();

-- Has an error parsed again if other SQL replaces its text. A new occurrence comes with its own class and code, or NULL.
CREATE FUNCTION deadletters_reset_error() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    NEW.error_class := NULL;
    NEW.error_code := NULL;
    RETURN NEW;
END $$;
CREATE TRIGGER deadletters_reset_error BEFORE UPDATE OF error_text ON wh_dead_letters
    FOR EACH ROW WHEN (NEW.occurrence_count = OLD.occurrence_count AND NEW.error_class = OLD.error_class
                       AND NEW.error_code = OLD.error_code AND NEW.error_text IS DISTINCT FROM OLD.error_text)
    EXECUTE FUNCTION deadletters_reset_error();
