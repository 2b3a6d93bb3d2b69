"""The Django models of the dashboard, and their choices.

Start with `letters`, which stores the failed messages. `groups` collects the letters with the same error, `recovery`
has the policies and runs that send letters again, and `decisions` lists the reasons why a letter waits. Triggers and
SQL functions in `deadletters/lifecycle/sql/` write many of these tables.

A value that is documented as "not masked" may contain secrets.
"""

# An unfinished erasure resumes its search in the order in which the models are defined, so keep these imports first.
from deadletters.models.history import DeadLetterPayload, Occurrence, RecoveryOutcome
from deadletters.models.tokens import RecoveryToken

# isort: split
from deadletters.models.activity import AuditText, LegalHold, Note, OperatorAction, SavedView
from deadletters.models.celery_queues import CeleryQueue, QueueProblem
from deadletters.models.connectors import ConnectorState, MessageSuccess, TaskDelivery
from deadletters.models.decisions import Decision, DecisionKind
from deadletters.models.erasure import Erasure
from deadletters.models.groups import (
    FailureGroup,
    FingerprintSource,
    GroupAlias,
    GroupCount,
    GroupDelta,
    GroupFingerprint,
    GroupHour,
    GroupMinute,
    GroupState,
    HourlyTotal,
    MinuteTotal,
    SourceCount,
)
from deadletters.models.letters import DeadLetter
from deadletters.models.reception import Reception
from deadletters.models.recovery import (
    Generation,
    ItemState,
    PolicyMode,
    PolicyUpdateJob,
    RecoveryItem,
    RecoveryPolicy,
    RecoveryRun,
    RunKind,
    RunState,
)
from deadletters.models.schedules import Schedule
from deadletters.models.search import IndexVersion, LetterSearchEntry
from deadletters.models.source_limits import SourceLimit
from deadletters.models.sources import Poller, RemoteSource, SourceToken, SourceWorker, TaskCount
from deadletters.models.statuses import UNRESOLVED, Disposition, HoldReason, RecoveryStatus
from deadletters.models.subjects import DeadLetterSubject, SubjectCount, SubjectDelta, SubjectRule, SubjectSettings

__all__ = [
    "UNRESOLVED",
    "AuditText",
    "CeleryQueue",
    "ConnectorState",
    "DeadLetter",
    "DeadLetterPayload",
    "DeadLetterSubject",
    "Decision",
    "DecisionKind",
    "Disposition",
    "Erasure",
    "FailureGroup",
    "FingerprintSource",
    "Generation",
    "GroupAlias",
    "GroupCount",
    "GroupDelta",
    "GroupFingerprint",
    "GroupHour",
    "GroupMinute",
    "GroupState",
    "HoldReason",
    "HourlyTotal",
    "IndexVersion",
    "ItemState",
    "LegalHold",
    "LetterSearchEntry",
    "MessageSuccess",
    "MinuteTotal",
    "Note",
    "Occurrence",
    "OperatorAction",
    "PolicyMode",
    "PolicyUpdateJob",
    "Poller",
    "QueueProblem",
    "Reception",
    "RecoveryItem",
    "RecoveryOutcome",
    "RecoveryPolicy",
    "RecoveryRun",
    "RecoveryStatus",
    "RecoveryToken",
    "RemoteSource",
    "RunKind",
    "RunState",
    "SavedView",
    "Schedule",
    "SourceCount",
    "SourceLimit",
    "SourceToken",
    "SourceWorker",
    "SubjectCount",
    "SubjectDelta",
    "SubjectRule",
    "SubjectSettings",
    "TaskCount",
    "TaskDelivery",
]
