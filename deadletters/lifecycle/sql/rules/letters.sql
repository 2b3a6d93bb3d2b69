-- Small helper functions for the errors and subjects of letters, and the triggers that keep the audit log append-only.
-- Nothing here takes locks.

-- Returns the first non-blank line of an error, truncated to 300 characters. NULL stays NULL, so that a missing error
-- can be told from an empty one. The dashboard shows the masked line of the letter's search entry instead.
CREATE FUNCTION deadletters_error_line(p_error text) RETURNS text LANGUAGE sql IMMUTABLE PARALLEL SAFE AS $$
    SELECT left(split_part(ltrim(left(p_error, 2000), E' \t\r\n'), E'\n', 1), 300)
$$;

-- Returns the first p_length characters of a jsonb value as text, or '' if the text would exceed PostgreSQL's limit of
-- 1 GB. Even a small value can do so, because a number such as 1e100000 is written out in full. One such row must not
-- fail a query for many rows.
CREATE FUNCTION deadletters_json_start(p_value jsonb, p_length integer) RETURNS text LANGUAGE plpgsql STABLE STRICT AS $$
BEGIN
    RETURN left(p_value::text, p_length);
EXCEPTION WHEN program_limit_exceeded THEN
    RETURN '';
END $$;

-- Returns a fixed-size hash of a subject, because its type and id can be too long to index.
CREATE FUNCTION deadletters_subject_key(p_type text, p_id text) RETURNS uuid LANGUAGE sql IMMUTABLE PARALLEL SAFE AS $$
    SELECT md5(length(p_type)::text || ':' || p_type || ':' || p_id)::uuid
$$;

-- Returns the forms in which a subject's ID can be stored. A long ID is stored as shorten_id (common/failures/failure.py)
-- writes it. Stored letters and older clients also have it without a hash: cut once, or by both client and dashboard.
CREATE FUNCTION deadletters_list_stored_ids(p_id text) RETURNS text[] LANGUAGE sql STABLE PARALLEL SAFE AS $$
    SELECT CASE WHEN length(p_id) <= 500 THEN ARRAY[p_id] ELSE ARRAY[
           p_id,
           left(p_id, 400) || marker || ' ' || left(encode(sha256(convert_to(p_id, 'UTF8')), 'hex'), 32),
           left(p_id, 500) || marker,
           left(p_id, 500) || format('… (truncated, %s characters)', 500 + length(marker))] END
      FROM format('… (truncated, %s characters)', to_char(length(p_id), 'FM9,999,999,999')) AS marker
$$;

-- Returns the types of the subjects in a failure_detail that have the id p_id. For the id '42', that might be 'order'.
CREATE FUNCTION deadletters_subject_types(p_detail jsonb, p_id text) RETURNS text[] LANGUAGE sql IMMUTABLE PARALLEL SAFE AS $$
    SELECT ARRAY(SELECT s ->> 'type' FROM jsonb_path_query(p_detail, '$.subjects[*]') s WHERE s ->> 'id' = p_id)
$$;

-- Trigger: keeps the audit log append-only, with two exceptions:
--   - TRUNCATE is allowed if the policies, groups and letters are empty too. Django's `flush` and TransactionTestCase
--     wipe all tables in one statement.
--   - An UPDATE that changes nothing is allowed, because that is how Django loads a fixture for the second time.
-- The table's owner can still disable these triggers.
CREATE FUNCTION deadletters_audit_append_only() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    IF TG_OP = 'TRUNCATE' AND NOT EXISTS (
        SELECT FROM deadletters_recovery_policies  -- `migrate` creates default policies
        UNION ALL SELECT FROM deadletters_failure_groups
        UNION ALL SELECT FROM wh_dead_letters
    ) THEN
        RETURN NULL;
    ELSIF TG_OP = 'UPDATE' AND to_jsonb(NEW) = to_jsonb(OLD) THEN
        RETURN OLD;
    END IF;
    RAISE EXCEPTION '% is append-only', TG_TABLE_NAME USING ERRCODE = 'insufficient_privilege';
END $$;
CREATE TRIGGER deadletters_audit_append_only BEFORE UPDATE OR DELETE ON deadletters_operator_actions
    FOR EACH ROW EXECUTE FUNCTION deadletters_audit_append_only();
CREATE TRIGGER deadletters_audit_no_truncate AFTER TRUNCATE ON deadletters_operator_actions
    FOR EACH STATEMENT EXECUTE FUNCTION deadletters_audit_append_only();
-- deadletters_audit_texts has the erasable texts of the audit entries. It needs no trigger for TRUNCATE, because its
-- foreign key lets it be truncated only together with the entries.
CREATE TRIGGER deadletters_audit_texts_no_delete BEFORE DELETE ON deadletters_audit_texts
    FOR EACH ROW EXECUTE FUNCTION deadletters_audit_append_only();

-- Returns true if p_new is p_old with any number of parts replaced by the erasure marker, or if both are NULL.
--
-- The function turns p_new into a LIKE pattern: it escapes the special characters, and lets each marker match one or
-- more characters.
CREATE FUNCTION deadletters_is_erasure(p_old text, p_new text) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT coalesce(p_old LIKE replace(regexp_replace(p_new, '([\\%_])', '\\\1', 'g'), '{{erased}}', '_%'),
                    p_old IS NULL AND p_new IS NULL)
$$;

-- Allows the text of an audit entry to be erased, but not rewritten, and records when that happened.
CREATE FUNCTION deadletters_audit_erase_only() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    IF NEW.id <> OLD.id
        OR NOT deadletters_is_erasure(OLD.reason, NEW.reason)
        OR NOT deadletters_is_erasure(OLD.before::text, NEW.before::text)
        OR NOT deadletters_is_erasure(OLD.after::text, NEW.after::text)
    THEN
        RAISE EXCEPTION '% is append-only, except for erasure', TG_TABLE_NAME USING ERRCODE = 'insufficient_privilege';
    END IF;
    NEW.erased_at := CASE WHEN (NEW.reason, NEW.before, NEW.after) IS DISTINCT FROM (OLD.reason, OLD.before, OLD.after)
                          THEN now() ELSE OLD.erased_at END;
    RETURN NEW;
END $$;
CREATE TRIGGER deadletters_audit_erase_only BEFORE UPDATE ON deadletters_audit_texts
    FOR EACH ROW EXECUTE FUNCTION deadletters_audit_erase_only();
