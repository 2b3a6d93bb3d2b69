-- Removes a letter's block on its stream. Returns false if it had none. Locks: the stream. The caller locks the letter.
CREATE FUNCTION deadletters_unblock_stream(p_letter wh_dead_letters) RETURNS boolean LANGUAGE sql AS $$
    SELECT queues_unblock_streams(jsonb_build_array(jsonb_build_object(
        'queue', concat_ws(':', p_letter.source_table, p_letter.perspective_name),
        'stream_id', p_letter.stream_id, 'held_by', p_letter.dead_letter_id))) > 0
$$;
