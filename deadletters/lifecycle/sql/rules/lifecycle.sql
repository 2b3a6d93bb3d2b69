-- Change the status of letters, and reject illegal changes to letters and to the items of runs.
--
-- A letter's status changes through an *event*, such as 'send' or 'succeed'. TRANSITIONS in lifecycle/rules.py lists
-- the statuses in which each event can happen, and the status that follows. Start reading at deadletters_apply_event.
--
-- A letter's hold_reason says why the system, as opposed to an operator, holds it. See HoldReason.
-- Only deadletters_apply_event takes locks.

-- Returns the allowed transitions: one row for each event and each status in which that event can happen.
CREATE FUNCTION deadletters_get_transitions() RETURNS TABLE (event text, from_status integer, to_status integer)
LANGUAGE sql IMMUTABLE AS $$
    VALUES {{transitions}}
$$;

-- Checks that p_event may change a letter's status from p_from to p_to, and raises check_violation otherwise. A
-- transition to PENDING (open) may also end in HELD, because the letter may have a hold. The trigger
-- deadletters_count_updated in groups/counts.sql makes this check for every UPDATE of the letters.
--
-- p_event: NULL if the UPDATE did not change last_event, as when another system writes the letter. The change is then
--     allowed if any event allows it.
CREATE FUNCTION deadletters_check_transition(p_from integer, p_event text, p_to integer) RETURNS void
LANGUAGE plpgsql STABLE{{by_key}} AS $$
BEGIN
    PERFORM FROM deadletters_get_transitions() t
      WHERE t.from_status = p_from AND t.event = coalesce(p_event, t.event)
        AND (t.to_status = p_to OR t.to_status = {{RecoveryStatus.PENDING}} AND p_to = {{RecoveryStatus.HELD}});
    IF NOT FOUND THEN
        RAISE EXCEPTION 'illegal transition of a dead letter: from % to %',
            ({{status_names}})[p_from + 1], concat_ws(' by ', ({{status_names}})[p_to + 1], p_event)
            USING ERRCODE = 'check_violation', CONSTRAINT = 'deadletters_transitions';
    END IF;
END $$;

-- Trigger: raises check_violation when the state of a run's item changes in a way that ITEM_TRANSITIONS does not list.
CREATE FUNCTION deadletters_refuse_item_state() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    RAISE EXCEPTION 'illegal transition of a recovery item: from % to %', OLD.state, NEW.state
        USING ERRCODE = 'check_violation', CONSTRAINT = 'deadletters_item_transitions';
END $$;
CREATE TRIGGER deadletters_item_transitions AFTER UPDATE OF state ON deadletters_recovery_items FOR EACH ROW
    WHEN (OLD.state <> NEW.state AND OLD.state || ' ' || NEW.state <> ALL ({{item_transitions}}))
    EXECUTE FUNCTION deadletters_refuse_item_state();

-- Returns the hold_reason to store when a letter gains the reason p_new. p_status and p_old are the letter's current
-- status and reason. Either reason can be NULL. If both are set, the one that comes first in HoldReason wins.
--
-- A recovering letter is different. It remembers p_old only so that it can be held again if the recovery is cancelled,
-- so p_new replaces p_old. One exception is 'restored' (from a database backup), because no outcome tells what happened
-- after the backup was made. The other is 'erased', because the letter still has the erased subject's data. And 'noted'
-- becomes 'inspect', because nobody had read that note when the recovery began.
CREATE FUNCTION deadletters_merge_holds(p_status integer, p_old text, p_new text) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE WHEN p_old = 'noted' THEN 'inspect'
                WHEN p_status = {{RecoveryStatus.RECOVERING}} AND p_old NOT IN ('restored', 'erased') THEN p_new
                WHEN array_position({{hold_reasons}}, p_old) < array_position({{hold_reasons}}, p_new) THEN p_old
                ELSE coalesce(p_new, p_old) END
$$;

-- Returns p_hold_reason if that hold outlasts a new failure or "Give up", and otherwise NULL.
--
-- Only two holds end:
--   - 'exhausted' (automatic recovery has reached its limit), because the policy decides that again.
--   - 'no_outcome' (a recovery has timed out), because the warning 'in_flight' replaces it. See warnings.sql.
CREATE FUNCTION deadletters_get_lasting_hold(p_hold_reason text) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE WHEN p_hold_reason NOT IN ('exhausted', 'no_outcome') THEN p_hold_reason END
$$;

-- Returns the status and hold_reason of a letter whose message has failed again. The letter is open unless it keeps a
-- hold or gains one.
--
-- p_source_reason: the SourceReason of the new failure. 'recovery_logged_error' means that the recovered task has
-- logged the letter's error again. Its work may be done, so the letter gains the hold 'inspect'.
CREATE FUNCTION deadletters_get_state_after_failure(p_status integer, p_hold_reason text, p_source_reason text)
RETURNS TABLE (recovery_status integer, hold_reason text) LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE WHEN reason IS NULL THEN {{RecoveryStatus.PENDING}} ELSE {{RecoveryStatus.HELD}} END, reason
      FROM deadletters_merge_holds(
           p_status, deadletters_get_lasting_hold(p_hold_reason),
           CASE p_source_reason WHEN 'recovery_logged_error' THEN 'inspect' END) AS reason
$$;

-- Applies the event p_event to the letters whose status allows it, and ignores the others. For the letters that are
-- then open or held, deadletters_apply_policies decides what happens next.
--
-- p_hold_reason: the HoldReason, if the event holds the letters.
-- Returns the ids of the letters that the event was applied to.
-- Locks: the streams of any letters that deadletters_apply_policies gives up. The caller has locked the letters.
CREATE FUNCTION deadletters_apply_event(p_letters uuid[], p_event text, p_now timestamptz, p_hold_reason text DEFAULT NULL)
RETURNS uuid[] LANGUAGE plpgsql{{by_key}} AS $$
DECLARE
    -- Maps each status in which the event can happen to the new status.
    v_targets jsonb := (
        SELECT jsonb_object_agg(t.from_status, t.to_status) FROM deadletters_get_transitions() t WHERE t.event = p_event);
    v_changed uuid[];
    v_undecided uuid[];
BEGIN
    WITH changed AS (
        UPDATE wh_dead_letters l
           SET (recovery_status, hold_reason) = (
                   -- A letter that would become open is held instead if it has a hold reason.
                   SELECT CASE WHEN new.status = {{RecoveryStatus.PENDING}} AND new.hold_reason IS NOT NULL
                               THEN {{RecoveryStatus.HELD}} ELSE new.status END, new.hold_reason
                     FROM (SELECT (v_targets ->> l.recovery_status::text)::integer AS status,
                                  -- 'release' ends a hold. So does 'retry', which means that a consumer is still
                                  -- retrying the message, even if the recovery had timed out.
                                  CASE WHEN p_event IN ('release', 'retry') THEN NULL
                                       WHEN p_hold_reason IS NULL THEN l.hold_reason
                                       ELSE deadletters_merge_holds(l.recovery_status, l.hold_reason, p_hold_reason)
                                  END AS hold_reason) new),
               recovered_at = CASE p_event WHEN 'succeed' THEN p_now END,
               redelivered_at = CASE p_event WHEN 'redeliver' THEN p_now ELSE l.redelivered_at END,
               -- due_since is when the letter began to wait for automatic recovery (see decide.sql). A success or a
               -- release clears it, which restarts the time limit of that wait.
               due_since = CASE WHEN p_event NOT IN ('succeed', 'release') THEN l.due_since END,
               last_event = p_event, next_recovery_at = NULL, row_version = l.row_version + 1
         WHERE l.dead_letter_id = ANY (p_letters) AND v_targets ? l.recovery_status::text
        RETURNING l.dead_letter_id, l.recovery_status IN ({{RecoveryStatus.PENDING}}, {{RecoveryStatus.HELD}}) AS is_undecided
    )
    SELECT array_agg(dead_letter_id), array_agg(dead_letter_id) FILTER (WHERE is_undecided)
      INTO v_changed, v_undecided FROM changed;
    IF v_undecided IS NOT NULL THEN
        PERFORM deadletters_apply_policies(v_undecided, p_now);
    END IF;
    RETURN coalesce(v_changed, '{}');
END $$;

-- Trigger: updates given_up_at, duplicate_of and hold_reason to suit a letter's new status, even if plain SQL has
-- changed the status. Retention measures the age of a given-up letter from given_up_at.
CREATE FUNCTION deadletters_enter_status() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    IF NEW.recovery_status = {{RecoveryStatus.PERMANENTLY_FAILED}} THEN
        NEW.given_up_at := clock_timestamp();
    ELSE
        -- Only a given-up letter can be the closed duplicate of another letter.
        NEW.duplicate_of := NULL;
    END IF;
    NEW.hold_reason := CASE
        -- A recovering letter keeps its reason, so that the hold returns if the recovery is cancelled.
        WHEN NEW.recovery_status IN ({{RecoveryStatus.HELD}}, {{RecoveryStatus.RECOVERING}}) THEN NEW.hold_reason
        WHEN NEW.recovery_status <> {{RecoveryStatus.PERMANENTLY_FAILED}} THEN NULL
        -- From here on, the letter is given up, and keeps only a lasting hold. A letter that was not imported (it has
        -- no origin) also keeps 'no_outcome', because it gets no 'in_flight' warning to replace that hold.
        WHEN NEW.origin IS NULL AND NEW.hold_reason = 'no_outcome' THEN NEW.hold_reason
        ELSE deadletters_get_lasting_hold(NEW.hold_reason) END;
    RETURN NEW;
END $$;
CREATE TRIGGER deadletters_enter_status BEFORE UPDATE OF recovery_status ON wh_dead_letters FOR EACH ROW
    WHEN (NEW.recovery_status <> OLD.recovery_status AND (NEW.recovery_status = {{RecoveryStatus.PERMANENTLY_FAILED}}
                                                          OR num_nonnulls(NEW.duplicate_of, NEW.hold_reason) > 0))
    EXECUTE FUNCTION deadletters_enter_status();
