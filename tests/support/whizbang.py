"""An emulation of the database schema of Whizbang, a .NET messaging library, for testing the Whizbang connector.

The schema has only the parts that the connector uses, and was written from Whizbang's documented behaviour. One table,
`work_rows`, stands in for Whizbang's inbox, outbox and perspective events. In `recovery_status`, 0 means pending and 3
means recovered.
"""

SCHEMA_SQL = """
CREATE TABLE wh_dead_letters (
    dead_letter_id uuid PRIMARY KEY,
    source_table text NOT NULL,
    source_id uuid NOT NULL,
    stream_id uuid,
    message_type text NOT NULL,
    destination text,
    perspective_name text,
    envelope jsonb NOT NULL,
    metadata jsonb NOT NULL DEFAULT '{}',
    failure_reason integer NOT NULL,
    error_text text,
    attempts_when_dlq integer NOT NULL,
    dead_lettered_at timestamptz NOT NULL DEFAULT now(),
    dead_lettered_by uuid,
    recovery_status integer NOT NULL DEFAULT 0,
    recovery_attempts integer NOT NULL DEFAULT 0,
    last_recovery_at timestamptz,
    next_recovery_at timestamptz,
    recovered_at timestamptz,
    generation text NOT NULL,
    retried_on_generations text[] NOT NULL DEFAULT '{}',
    operator_disposition integer NOT NULL DEFAULT 0,
    operator_notes text,
    operator_actor text,
    error_fingerprint varchar(16),
    error_fingerprint_version smallint
);
CREATE TABLE work_rows (source_table text, id uuid, envelope jsonb NOT NULL, PRIMARY KEY (source_table, id));

-- Requeues a pending letter and marks it as recovered. Returns false for any other status.
CREATE FUNCTION recover_dead_letter(p_id uuid) RETURNS boolean LANGUAGE sql AS $$
    WITH letter AS (
        UPDATE wh_dead_letters
           SET recovery_status = 3, recovery_attempts = recovery_attempts + 1, last_recovery_at = now(),
               recovered_at = now()
         WHERE dead_letter_id = p_id AND recovery_status = 0 AND recovered_at IS NULL
        RETURNING *
    ), requeued AS (
        INSERT INTO work_rows SELECT replace(source_table, 'broker', 'wh_inbox'), source_id, envelope FROM letter
            ON CONFLICT DO NOTHING
    )
    SELECT EXISTS (SELECT FROM letter)
$$;

-- Makes an unrecovered letter pending, even if it is held or permanently failed.
CREATE FUNCTION schedule_next_dead_letter_attempt(p_id uuid, p_at timestamptz) RETURNS void LANGUAGE sql AS $$
    UPDATE wh_dead_letters SET recovery_status = 0, next_recovery_at = p_at
     WHERE dead_letter_id = p_id AND recovered_at IS NULL
$$;
"""
