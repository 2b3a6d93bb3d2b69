"""Bulk and automatic recovery of dead letters.

To follow an automatic recovery from its Celery beat task (`tasks.recover_due`, then `RECOVERY_JOB`), read:

1. `scheduler` finds the letters that are due, and adds them to runs.
2. `dispatcher` advances each run, one transaction at a time.
3. `gate` decides whether a policy's run sends a single letter or many.
4. `window` decides how many letters a run may have in flight, within the limits of its `plan`.
5. `store` chooses the next letters, and calls the SQL function that queues their messages. It leaves out the
   calls that `running_calls` reports as possibly still running.
6. `timeouts` ends the recoveries that get no outcome.

An operator's run starts in `services` instead, and `snapshot` selects its letters. `builds` and `missing_handlers`
also start runs. `pausing` suspends all recovery of a source, and `joint_pauses` does so together with the queues.
`preview`, `waits` and `progress` describe a run to the user. The subpackage `policies` edits the recovery policies, and
`interval` their schedule.

Terms:

- A *run* (`RecoveryRun`) recovers a set of letters. An *item* (`RecoveryItem`) is one letter in one run.
- A run's *scope* says which letters to recover, and its *snapshot* is the fixed list of items made from the scope. Its
  *plan* has its options, such as the rate limit.
- A *policy's run* sends the letters of one group and source that the recovery policies cover. It gains letters as they
  become due, whereas every other run has a fixed set. `RecoveryRun.has_gate` identifies it.
- A *build retry* is a run that retries the letters of one group after a deploy or a rollback. Build retries and
  policies' runs are *automatic*: they send letters only while the *recovery schedule*, a Celery beat entry, is enabled.
- An item is *waiting* until it is sent, and then *in flight* until it has an outcome, such as recovered. It is
  *unconfirmed* (`ItemState.REDELIVERED`) if its message was delivered to a consumer that does not report results.
- A *canary* is a letter that is sent as a trial, before the others. A run is in its *canary phase*
  (`Plan.is_in_canary`) until it has passed that trial.
- The *gate* of a policy's run keeps its letters waiting until their error has cleared. While the gate is closed, the
  run sends only one canary a minute. A success opens the gate.
- The *window* is the number of items that a run may have in flight. It grows with each success.
- The *stop rule* is the plan's limit on failures (`stop_failures` and `stop_share`). It stops a run, or closes a gate.
- A run's *patch* is a JSON Patch that the run applies to the payload of each letter before sending it.
- A letter *may not return* if another failure might not come back as a letter (`WarningCode.MAY_NOT_RETURN`). Silence
  after sending it is therefore no evidence of success.
- A *duplicate* is a letter that a run has skipped because a newer letter makes an identical call. The duplicate waits
  for the outcome of that call.
- A letter's *signature* is its source, its task and the parameter names that the task had when it failed. Celery's
  signatures are unrelated.
"""
