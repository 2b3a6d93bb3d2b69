-- Returns the failure_detail that a message stores after an attempt. Takes no locks.
--
-- failure_detail is a JSON object that describes the latest failure. Its "subjects" array names the affected entities,
-- such as an order. Subjects accumulate over all attempts, so that a search for any of them finds the message. Those of
-- the latest failure come first, and the key "other_subject_count" counts the rest, if there are any. The newest 100 are
-- kept, which is also the limit for a single failure.
--
-- p_old: the stored detail.
-- p_new: the detail of this attempt.
-- p_failed: whether this attempt failed. If not, p_old stays the latest failure, and only gains the subjects of p_new.
CREATE FUNCTION queues_merge_details(p_old jsonb, p_new jsonb, p_failed boolean) RETURNS jsonb
LANGUAGE plpgsql IMMUTABLE PARALLEL SAFE AS $$
DECLARE
    v_detail jsonb := CASE WHEN p_failed THEN p_new ELSE p_old END;
    v_own jsonb;
    v_others jsonb;
BEGIN
    IF p_old -> 'subjects' IS NULL AND (p_failed OR p_new -> 'subjects' IS NULL) THEN
        RETURN v_detail;
    END IF;
    v_own := jsonb_path_query_array(coalesce(v_detail, '{}'), 'strict $.subjects[0 to last - $others]', silent => true,
                                    vars => jsonb_build_object('others', coalesce(v_detail -> 'other_subject_count', '0')));
    v_others := to_jsonb(ARRAY(
        SELECT s.subject
          FROM jsonb_path_query(jsonb_build_array(p_new, p_old), '$[*].subjects ? (@.type() == "object")')
               WITH ORDINALITY AS s(subject, number)
         WHERE NOT v_own @> jsonb_build_array(s.subject)
         GROUP BY s.subject ORDER BY min(s.number) LIMIT greatest(100 - jsonb_array_length(v_own), 0)));
    IF v_others = '[]' THEN
        RETURN v_detail;
    END IF;
    RETURN CASE WHEN jsonb_typeof(v_detail) = 'object' THEN v_detail ELSE '{}' END
           || jsonb_build_object('subjects', v_own || v_others, 'other_subject_count', jsonb_array_length(v_others));
END $$;
