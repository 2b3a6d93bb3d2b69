"""The tables of letters, groups, recoveries, sources and alerts, and their choices. Start with `letters`."""

from deadletters.models.activity import AuditText, LegalHold, Note, OperatorAction, SavedView
from deadletters.models.alerts import Alert, AlertKind, AlertRule, Incident, IncidentMessage, IncidentScope
from deadletters.models.api import IdempotencyKey, TokenName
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
from deadletters.models.letters import (
    DeadLetter,
    DeadLetterPayload,
    Disposition,
    HoldReason,
    Occurrence,
    RecoveryOutcome,
    RecoveryStatus,
    RecoveryToken,
)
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
from deadletters.models.rights import SourceLimit
from deadletters.models.search import IndexVersion, LetterSearchEntry
from deadletters.models.sources import Poller, RemoteSource, SourceToken, SourceWorker, TaskCount
from deadletters.models.subjects import DeadLetterSubject, SubjectCount, SubjectDelta, SubjectRule, SubjectSettings

__all__ = [
    "Alert",
    "AlertKind",
    "AlertRule",
    "AuditText",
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
    "IdempotencyKey",
    "Incident",
    "IncidentMessage",
    "IncidentScope",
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
    "TokenName",
]
