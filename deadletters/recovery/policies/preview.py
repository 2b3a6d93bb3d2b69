"""Describe the effect of saving or deleting a policy, in sentences that the user reads before confirming.

`Preview` says where the policy goes in the list, what it does to the open letters, how often it sends a letter, and why
it might match nothing. `describe_deletion` describes a deletion. The numbers of letters come from `simulate`, which
compares each letter's treatment before and after the change, without saving anything.

The slower queries run through `load_section`, whose `value` is None if the query fails or times out.
"""

from collections.abc import Iterator, Sequence
from copy import copy
from difflib import get_close_matches
from typing import NamedTuple
from uuid import UUID

from django.db.models import Func, TextField
from django.utils.functional import cached_property
from django.utils.translation import gettext as _
from django.utils.translation import ngettext

from deadletters.base.display.sections import load_section
from deadletters.base.labels import display_name, get_title
from deadletters.conf import conf
from deadletters.lifecycle.decisions import choose_policies
from deadletters.lifecycle.rules import CANARY_INTERVAL, MAX_DELAY, MAX_WAIT, ORDINARY_CAUSES
from deadletters.models import Decision, PolicyMode, RecoveryPolicy, RecoveryStatus
from deadletters.models.letters import LetterFacts
from deadletters.models.recovery import EXPIRED_CAUSE, DeployRetry
from deadletters.recovery.policies import known, order
from deadletters.recovery.policies.simulate import (
    MAX_COUNTED,
    SENDING,
    Effect,
    PolicyChange,
    Simulation,
    exclude_masked_types,
    simulate,
)
from deadletters.recovery.progress import format_duration
from deadletters.recovery.queries.build_retries import get_deploy_retries, simulate_retries
from deadletters.schedule import is_recovery_enabled
from queues.core.outcomes import Cause
from queues.core.sources import SOURCES

MAX_LISTED_TASKS = 12
_CAUSE = Func("cause", "failure_reason", "source_reason", function="deadletters_get_cause", output_field=TextField())


class Sends(NamedTuple):
    """How many times a letter that keeps failing is sent, and the seconds from its first failure to the last send."""

    times: int
    seconds: float


def count_sends(policy: RecoveryPolicy, jitter: float) -> Sends:
    """Calculate how often, and for how long, `policy` sends a letter that keeps failing.

    The delay between sends doubles each time, as in the SQL function `deadletters_get_due_at`. Sending ends at the
    policy's limit, or `MAX_WAIT` (one day) after the first send.

    Args:
        policy: An automatic policy.
        jitter: The factor that scales each doubled delay. Real letters have a random factor from 0.5 to 1.
            With 0, the delay never grows, which gives the most sends possible. A real letter can come close to that,
            because a success in its group can end its delay early.
    """
    first_delay = policy.first_delay_seconds
    times = 1
    elapsed = 0.0
    while times < policy.max_recoveries:
        doubled = min(first_delay * 2 ** min(times, 60), MAX_DELAY.total_seconds())
        # A group that keeps failing sends one letter per `CANARY_INTERVAL` (a minute), so no delay is shorter.
        delay = max(first_delay, doubled * jitter, CANARY_INTERVAL.total_seconds())
        if elapsed + delay >= MAX_WAIT.total_seconds():
            break
        times += 1
        elapsed += delay
    return Sends(times, first_delay + elapsed)


class Preview:
    """The effect that saving a new or changed policy would have. Each part is computed when it is first read.

    Attributes:
        policy: A copy of the policy, with a temporary ID if it is new.
        policies: All policies, in the order that they would have after saving.
        before: The stored version of the policy, or None if it is new.
    """

    def __init__(self, policy: RecoveryPolicy) -> None:
        stored_policies = list(RecoveryPolicy.objects.all())
        self.policy = copy(policy)
        self.policy.pk = policy.pk or order.UNSAVED_ID
        self.policies = order.place(self.policy, stored_policies)
        self.before = next((stored for stored in stored_policies if stored.pk == policy.pk), None)

    @cached_property
    def simulation(self) -> Simulation:
        change = PolicyChange(before=self.before, after=self.policy)
        # If at most the name or the position has changed, there are no scopes. Preview the policy as if it were new.
        if not change.get_scopes():
            change = PolicyChange(before=None, after=self.policy)
        return simulate(change, self.policies)

    @cached_property
    def doubt(self) -> str:
        """A message that explains why the policy may match no letter, or "" if there is no reason to think so."""
        doubt = load_section("policy check", self._find_doubt).value
        return _("The search for a matching letter did not finish. Check the spelling.") if doubt is None else doubt

    @cached_property
    def tasks(self) -> list[str] | None:
        """The names of the known tasks to which the policy would apply, or None if the search did not finish."""
        return load_section("policy tasks", self._list_tasks).value

    @property
    def listed_tasks(self) -> list[str]:
        return (self.tasks or [])[:MAX_LISTED_TASKS]

    @property
    def unlisted_count(self) -> int:
        return len(self.tasks or []) - len(self.listed_tasks)

    @property
    def samples(self) -> Sequence[UUID]:
        """The IDs of a few letters that the policy would send."""
        return self.simulation.samples if self.policy.is_automatic else []

    def describe_place(self) -> str:
        position = self.policies.index(self.policy)
        if position == 0:
            return _("The policy is first in the list.")
        name = display_name(self.policies[position - 1].name)
        return _("The policy comes after “%(name)s” in the list.") % {"name": name}

    @property
    def letter_count(self) -> int:
        """The number of open letters that an automatic policy would send, or that a manual policy would match."""
        decisions = self.simulation.decisions
        return sum(decisions[decision] for decision in SENDING) if self.policy.is_automatic else decisions.total()

    def describe_other_letters(self) -> Iterator[str]:
        """Yield sentences about the effects on open letters that `letter_count` does not describe."""
        # `decisions` counts the policy's letters by `Decision`, which says what would happen to a letter next. The
        # decisions in `SENDING` lead to a recovery. `EXHAUSTED` means that the letter has no recoveries or time left.
        decisions = self.simulation.decisions
        # After any edit, letters that no longer match this policy may match another that retries after a deploy.
        if self.policy.retries_after_deploy or self.before:
            yield from _describe_deploy_retries(PolicyChange(before=self.before, after=self.policy), self.policies)
        if exhausted := decisions[Decision.EXHAUSTED]:
            yield _("It holds %(letters)s with no recoveries or time left.") % self._format_letters(exhausted)
        for decision, count in decisions.items():
            if self.policy.is_automatic and decision not in (*SENDING, Decision.EXHAUSTED):
                skips = _("For now, it skips %(letters)s:") % self._format_letters(count)
                yield f"{skips} {decision.general_sentence}"
            elif decision is Decision.AWAITS_HANDLER:
                # No worker knew the task. Even under a manual policy, the letter is sent once a worker knows it.
                yield _("It still recovers %(letters)s once a worker has the task.") % self._format_letters(count)
        yield from self._describe_other_causes()
        if unparsed := self.simulation.counts.get(Effect.UNPARSED):
            text = _("It may also apply to %(letters)s whose error no worker has parsed yet.")
            yield text % self._format_letters(unparsed)
        if sent_by_others := self.simulation.automated_by_others:
            yield _("It lets other policies send %(letters)s.") % self._format_letters(sent_by_others)
        if gained := self._count_gained_by_repeat_mode():
            yield _("The last mode would also send %(letters)s.") % self._format_letters(gained)

    def _describe_other_causes(self) -> Iterator[str]:
        """Yield a sentence for each cause whose open letters an automatic policy matches only if it names the cause."""
        policy = self.policy
        if policy.cause or not policy.is_automatic:
            return
        letters = known.select_letters(policy.source, policy.message_type).annotate(known_cause=_CAUSE)
        letters = letters.filter(recovery_status=RecoveryStatus.PENDING).exclude(known_cause__in=ORDINARY_CAUSES)
        sample = letters.values_list("known_cause", flat=True)[: known.SAMPLE_SIZE]
        for cause in load_section("policy causes", lambda: sorted(set(sample))).value or ():
            with_cause = copy(policy)
            with_cause.cause = cause
            simulation = simulate(PolicyChange(before=None, after=with_cause), self.policies)
            if count := simulation.decisions.total():
                yield _(
                    "It leaves out %(letters)s. To include such letters, set “How the task failed” to “%(cause)s” "
                    "under “More conditions”, here or in a second policy."
                ) % {"letters": format_open_letters(count, simulation), "cause": get_title(cause)}

    def describe_sends(self) -> Iterator[str]:
        """Yield sentences that say how often, and for how long, the policy sends a letter."""
        policy = self.policy
        if policy.is_automatic:
            yield from self._describe_schedule()
        if policy.retries_after_deploy:
            yield self._describe_deploys()
        if not policy.retries_after_deploy and not policy.max_recoveries:
            return  # The policy never sends a letter, so the warnings below do not apply.
        if policy.cause == Cause.TERMINAL:
            yield _("These tasks raised Terminal, to say that another attempt cannot succeed. It sends them anyway.")
        if policy.cause == EXPIRED_CAUSE:
            yield _("The senders of these tasks did not want them to run late. It sends them anyway.")
        if policy.error_class or policy.error_code:
            yield _("If a letter fails with another error, this policy no longer applies to it.")
        if not is_recovery_enabled():
            yield _("Policies send nothing at the moment, because automatic recovery is switched off.")

    def _describe_deploys(self) -> str:
        (retry,) = get_deploy_retries([self.policy])
        if retry is DeployRetry.NO_BUILD:
            return _("A deploy sends no letter until the workers report a build name.")
        # A global policy retries after a deploy only in the built-in queues.
        if self.policy.source:
            text = _("A deploy or a rollback sends a letter at most once for each build.")
        else:
            text = _("In the built-in queues, a deploy or a rollback sends a letter at most once for each build.")
        if days := conf().deploy_retry_days:
            age_limit = ngettext(
                "This ends when the letter is %(days)s day old.",
                "This ends when the letter is %(days)s days old.",
                days,
            )
            text += " " + age_limit % {"days": days}
        return text

    def _describe_schedule(self) -> Iterator[str]:
        policy = self.policy
        if not policy.max_recoveries:
            yield _("With a limit of 0, it holds each letter at once.")
            return
        # Show a range. `slow` has the longest possible random delays, and `fast` the shortest.
        slow = count_sends(policy, jitter=1)
        fast = count_sends(policy, jitter=0.5)
        durations = [format_duration(seconds) for seconds in sorted([fast.seconds, slow.seconds])]
        yield ngettext(
            "A letter that keeps failing is sent once, %(duration)s after its failure, and is then held.",
            "A letter that keeps failing is sent up to %(times)s times over %(duration)s, and is then held.",
            fast.times,
        ) % {"times": f"{fast.times:,}", "duration": _format_range(*durations)}
        if slow.times < policy.max_recoveries:
            yield _("It may not reach the limit, because a letter is held a day after it first fell due.")
        yield self._describe_retries(count_sends(policy, jitter=0).times)

    def _describe_retries(self, sends: int) -> str:
        """Describe how many attempts `sends` recoveries could cause, given that the task also retries by itself."""
        failures = load_section("policy attempts", self._find_matching_failures).value or {}
        attempts = max(failures.values(), default=0)
        if not attempts:
            return _("Each recovery can also use the task's own retries.")
        return ngettext(
            "With its own retries, the task may run about %(total)s more time.",
            "With its own retries, the task may run about %(total)s more times.",
            sends * attempts,
        ) % {"total": f"{sends * attempts:,}"}

    def _format_letters(self, count: int) -> dict[str, str]:
        """Return the value for the placeholder "%(letters)s", such as {"letters": "3 open letters"}."""
        return {"letters": format_open_letters(count, self.simulation)}

    def _count_gained_by_repeat_mode(self) -> int:
        """Count the additional open letters that the policy would send if its mode were `REPEAT`, not `RECOVER`.

        Return 0 if the mode is not `RECOVER`, or if `REPEAT` is not available. `REPEAT` requires a policy for a single
        task, outside the built-in queues (`SOURCES`).
        """
        policy = self.policy
        if policy.mode != PolicyMode.RECOVER or not policy.names_one_task or policy.source in SOURCES:
            return 0
        widened = copy(policy)
        widened.mode = PolicyMode.REPEAT
        return simulate(PolicyChange(before=policy, after=widened), self.policies).automated

    def _list_tasks(self) -> list[str]:
        """Return the known tasks to which the policy would apply, judging by example failures of each task."""
        tasks = known.list_tasks(self.policy.source, self.policy.message_type)
        examples: list[LetterFacts] = []
        for name, source in tasks:
            examples += order.build_example_failures(self.policy, source, name)
        return sorted({failure.message_type for failure in self._keep_own_failures(examples, self.policies)})

    def _keep_own_failures(
        self, failures: Sequence[LetterFacts], policies: Sequence[RecoveryPolicy]
    ) -> list[LetterFacts]:
        """Return the `failures` for which the previewed policy is the first match among `policies`."""
        policy_ids = choose_policies(failures, policies)
        return [failure for failure, pk in zip(failures, policy_ids, strict=True) if pk == self.policy.pk]

    def _find_matching_failures(self) -> dict[LetterFacts, int]:
        """Return the failures of recent letters that the policy would match if it were first in the list.

        Each failure is mapped to the highest number of attempts that any of its letters has had.
        """
        policy = self.policy
        selectors = {"error_class": policy.error_class, "error_code": policy.error_code, "known_cause": policy.cause}
        letters = known.select_letters(policy.source, policy.message_type).alias(known_cause=_CAUSE)
        letters = letters.filter(**{name: value for name, value in selectors.items() if value})
        if policy.failure_reason is not None:
            letters = letters.filter(failure_reason=policy.failure_reason)
        max_attempts = known.list_failures(letters)
        matches = self._keep_own_failures(list(max_attempts), [policy])
        return {failure: max_attempts[failure] for failure in matches}

    def _find_doubt(self) -> str:
        """Return a message with the first reason why the policy may match no letter, or "" if there is none."""
        policy = self.policy
        if hidden_by := order.find_hidden(self.policies).get(policy.pk):
            return _("It is hidden by an earlier policy: %(names)s.") % {"names": _quote(hidden_by)}
        if policy.message_type and not known.list_tasks(policy.source, policy.message_type):
            return _("No source that it selects has reported “%(name)s”.") % {"name": display_name(policy.message_type)}

        letters = known.select_letters(policy.source, policy.message_type)
        selectors = {"error_class": policy.error_class, "error_code": policy.error_code}
        error_filter = {name: value for name, value in selectors.items() if value}
        if error_filter and not known.list_errors(letters.filter(**error_filter)):
            return _describe_unseen_error(policy, known.list_errors(letters))
        # The task and the error are known. Check whether a single letter matches all the selectors together.
        matches = list(self._find_matching_failures())
        if not matches and (error_filter or policy.cause or policy.failure_reason is not None):
            return _("No letter matches both “More conditions” and the other fields.")
        # Check whether earlier policies take all the failures that match.
        chosen_ids = choose_policies(matches, self.policies)
        chosen = [candidate for candidate in self.policies if candidate.pk in chosen_ids]
        if chosen and policy not in chosen:
            return _("Every matching failure so far goes to an earlier policy: %(names)s.") % {"names": _quote(chosen)}
        return ""


def describe_deletion(policy: RecoveryPolicy) -> list[str]:
    """Return sentences that say what would happen to the open letters if `policy` were deleted."""
    simulation = simulate(PolicyChange(before=policy, after=None))
    no_longer_automatic = sum(simulation.counts.get(effect, 0) for effect in (Effect.MANUAL, Effect.HELD))
    counts = {
        _("Other policies will send %(letters)s that nothing sends now."): simulation.automated,
        _("Automatic recovery ends for %(letters)s."): no_longer_automatic,
    }
    sentences = [
        text % {"letters": format_open_letters(count, simulation)}
        for text, count in counts.items()
        if count or not simulation.is_complete
    ]
    sentences += _describe_deploy_retries(PolicyChange(before=policy, after=None), list(RecoveryPolicy.objects.all()))
    return sentences


def _describe_deploy_retries(change: PolicyChange, policies: Sequence[RecoveryPolicy]) -> Iterator[str]:
    """Yield a sentence that says how many letters saving `change` would retry at once. Yield nothing for zero.

    Saving a policy with `retries_after_deploy` takes effect at once: its letters are retried on the builds that are
    already running. The count includes letters that are held because they have reached their policy's limit.
    """
    old_policies, new_policies = change.get_policy_sets(policies)
    retries = load_section(
        "deploy retries",
        lambda: (simulate_retries(old_policies, MAX_COUNTED), simulate_retries(new_policies, MAX_COUNTED)),
    ).value
    if retries is None:
        yield _("Letters that have not failed on the running build may be tried at once. The count did not finish.")
        return
    before, after = retries  # Each maps the ID of a letter that would be retried to the ID of its policy.
    own_id = change.after.pk if change.after else None
    # Count the letters that the changed policy retries, and those that another policy starts to retry.
    ids = [letter_id for letter_id, policy_id in after.items() if policy_id == own_id or letter_id not in before]
    if any(policy and policy.message_type for policy in (change.before, change.after)):
        ids = exclude_masked_types(ids)  # Otherwise a user could guess a masked task name from the count.
    is_truncated = len(after) == MAX_COUNTED
    if ids or is_truncated:
        suffix = "+" if is_truncated else ""
        yield ngettext(
            "%(count)s letter is tried at once on the running build.",
            "%(count)s letters are tried at once on the running build.",
            len(ids),
        ) % {"count": f"{len(ids):,}{suffix}"}


def format_open_letters(count: int, simulation: Simulation) -> str:
    """Return a phrase such as "3 open letters", with "at least" if the simulation did not check every letter."""
    if simulation.is_complete:
        text = ngettext("%(count)s open letter", "%(count)s open letters", count)
    elif not count:
        return _("an unknown number of open letters")
    else:
        text = ngettext("at least %(count)s open letter", "at least %(count)s open letters", count)
    return text % {"count": f"{count:,}"}


def format_error(name: str, code: str) -> str:
    """Format an error class and code as "name [code]", leaving out whichever is empty."""
    return f"{name} [{code}]".lstrip() if code else name


def _describe_unseen_error(policy: RecoveryPolicy, seen: Sequence[tuple[str, str]]) -> str:
    """Report that no letter has the policy's error, and suggest the most similar (class, code) pairs in `seen`."""
    error = format_error(policy.error_class, policy.error_code)
    text = _("No such letter has the error %(error)s. A class needs its module, and matches no subclass.")
    sentences = [text % {"error": display_name(error)}]
    seen_errors = [format_error(name, code) for name, code in seen]
    if closest := get_close_matches(error, seen_errors, cutoff=0):
        sentences.append(_("Recent letters have %(errors)s.") % {"errors": "; ".join(closest)})
    return " ".join(sentences)


def _format_range(low: str, high: str) -> str:
    return low if low == high else _("%(low)s to %(high)s") % {"low": low, "high": high}


def _quote(policies: Sequence[RecoveryPolicy]) -> str:
    return ", ".join(f"“{display_name(policy.name)}”" for policy in policies)
