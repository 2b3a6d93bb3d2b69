-- Returns the failure_detail that a message stores after an attempt. Takes no locks.
--
-- failure_detail is a JSON object that describes the latest failure. Its "subjects" array names the affected entities,
-- such as an order. Subjects accumulate over all attempts, so that a search for any of them finds the message. The
-- newest 100 are kept, which is also the limit for a single failure.
--
-- p_old: the stored detail.
-- p_new: the detail of this attempt.
-- p_failed: whether this attempt failed. The keys other than "subjects" come from p_new if it did, or else from p_old.
CREATE FUNCTION queues_merge_details(p_old jsonb, p_new jsonb, p_failed boolean) RETURNS jsonb
LANGUAGE plpgsql IMMUTABLE PARALLEL SAFE AS $$
DECLARE
    v_detail jsonb := CASE WHEN p_failed THEN p_new ELSE p_old END;
    v_subjects jsonb := coalesce(p_new -> 'subjects', '[]');
BEGIN
    -- Append the old subjects that this attempt has not named again.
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
