-- Returns the failure_detail of a message after an attempt: that of its latest failure, with the subjects of all attempts.
--
-- p_failed: the attempt has failed, so p_new replaces the rest of p_old. The 100 newest subjects are kept, as many as one
-- failure can have. Takes no locks.
CREATE FUNCTION queues_merge_details(p_old jsonb, p_new jsonb, p_failed boolean) RETURNS jsonb
LANGUAGE plpgsql IMMUTABLE PARALLEL SAFE AS $$
DECLARE
    v_detail jsonb := CASE WHEN p_failed THEN p_new ELSE p_old END;
    v_subjects jsonb := coalesce(p_new -> 'subjects', '[]');
BEGIN
    IF jsonb_typeof(p_old -> 'subjects') = 'array' AND NOT v_subjects @> (p_old -> 'subjects') THEN
        v_subjects := v_subjects || to_jsonb(ARRAY(
            SELECT subject FROM jsonb_array_elements(p_old -> 'subjects') AS subject
             WHERE NOT v_subjects @> jsonb_build_array(subject) LIMIT greatest(100 - jsonb_array_length(v_subjects), 0)));
    END IF;
    IF v_subjects = '[]' THEN
        RETURN v_detail;
    END IF;
    RETURN CASE WHEN jsonb_typeof(v_detail) = 'object' THEN v_detail ELSE '{}' END || jsonb_build_object('subjects', v_subjects);
END $$;
