"""What each bad condition means for a PostgreSQL user, and what to do about it. `notices.py` chooses from this table.

`docs/reference/conditions.md` has the same reasons for scripts and engineers.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum


class Weight(StrEnum):
    """How much a notice matters, the most first."""

    OUTAGE = "outage"
    """Clients cannot write."""
    PROBLEM = "problem"
    WORK = "work"
    """Something is under way, and ends by itself."""


@dataclass(frozen=True)
class Explanation:
    """The words for one reason of a condition."""

    text: str
    """What has happened, and what clients notice of it."""
    advice: str = ""
    verb: str = ""
    """The command that goes with the advice, without the words that name the lakebase."""
    weight: Weight = Weight.PROBLEM
    quotes: bool = True
    """Whether the condition's message adds something to `text`."""


_SAFEKEEPERS = "safekeepers (the servers that store WAL)"
_LOGS = "Look for the cause in the logs:"
_MANIFEST = "Correct the manifest, and apply it again."
_RECOVERY = "Follow docs/operations/disaster-recovery.md."

_NO_MAJORITY = Explanation(
    f"Commits wait, because the primary reaches no majority of the {_SAFEKEEPERS}. No commit is lost.",
    f"Bring the safekeepers back, and commits continue by themselves. {_LOGS}",
    "logs",
    Weight.OUTAGE,
    quotes=False,
)
_STORE_AWAY = Explanation(
    "Object storage, which holds the data files, does not answer or refuses writes. Queries and commits go on, and "
    "nothing is lost. But WAL piles up on the local disks, and commits will wait once those are full.",
    "Repair object storage; uploads then resume by themselves. Until then, do not restart the lakebase or its page servers: "
    "no data would be lost, but the database would be down until object storage works again.",
)
_CHECK_FAILED = Explanation(
    "The installed minor release of PostgreSQL has failed Lakebase's check, and is not started.",
    "Go back to the earlier release of PostgreSQL.",
)
_SIGNER = Explanation(
    "The certificate authority in spec.certificateAuthority cannot sign, or expires soon. Clients that trust only it will "
    "then refuse to connect.",
    "Renew it.",
)
_NO_PRIMARY = Explanation("Clients cannot write until the primary has started.", weight=Weight.OUTAGE)
_NO_LAKEBASE = Explanation(
    "This branch cannot run without its lakebase.", "Bring the lakebase back, or delete the branch."
)
_FRAGILE = "The loss of one node or zone would stop the database."

NORMAL = frozenset(
    {"NoLog", "NoShards", "NotAsked", "NoBackupYet", "NoProofYet", "NoWriter", "Forbidden", "ObjectStorageFails"}
    | {"FailoverInProgress", "Upgrading", "Fenced", "SafekeeperAway"}
    | {"Bootstrap", "Failover", "Waking", "Restore", "Undo", "Upgrade"}
)
"""Reasons without a notice: they are normal, or another notice says the same."""

EXPLANATIONS: Mapping[str, Explanation] = {
    # Available, WriteQuorum, PageService
    "CannotWake": Explanation(
        "The database is asleep and does not wake, so clients cannot connect.", _LOGS, "logs", Weight.OUTAGE
    ),
    "PrimaryStarting": _NO_PRIMARY,
    "NoPrimary": _NO_PRIMARY,
    "EndpointElsewhere": Explanation(
        "Connections do not lead to the primary yet. This normally takes a moment.", weight=Weight.OUTAGE, quotes=False
    ),
    "PrimaryUnreachable": Explanation(
        "The primary does not answer, so clients cannot write.",
        "Wait: it is restarted or replaced automatically. If that does not happen within a minute, read the logs:",
        "logs",
        Weight.OUTAGE,
    ),
    "NoQuorum": _NO_MAJORITY,
    "NoMajority": _NO_MAJORITY,
    "EndpointUnreachable": Explanation(
        "The primary runs, but connections do not reach it.",
        "Check the network between clients and the primary. A failover would not help.",
        weight=Weight.OUTAGE,
        quotes=False,
    ),
    "PageServersSilent": Explanation(
        "A page server, from which PostgreSQL reads its data files, does not answer. Queries wait for data that is not cached.",
        "Wait: it is replaced automatically. If that does not happen within a minute, read the logs:",
        "logs",
    ),
    "LayersLost": Explanation(
        "Files are missing from object storage. Queries that need them fail.",
        "Restore the files from the bucket's versions, or restore a backup: see docs/operations/troubleshooting.md.",
    ),
    # ObjectStorage, ConditionalWrites, Certificates
    "TakesNothing": _STORE_AWAY,
    "NoAnswer": _STORE_AWAY,
    "NoAccess": Explanation(
        "Object storage, which holds the data files, denies access. Nothing is lost. But WAL piles up on the local disks, and "
        "commits will wait once those are full.",
        "Correct the keys or their rights: see docs/operations/object-storage.md.",
    ),
    "ConditionsIgnored": Explanation(
        "Object storage ignores conditional writes (If-None-Match), so a replaced server or a copy of this lakebase could "
        "overwrite data.",
        "Turn conditional writes on, or move to another store.",
        quotes=False,
    ),
    "NotRenewed": Explanation(
        "Certificates of the lakebase's own servers were not renewed. When they expire, the database stops.",
        "Check that the lakebase is not paused, and read the operator's log.",
    ),
    "SignerUnusable": _SIGNER,
    "SignerEnds": _SIGNER,
    # BackedUp, BackupProven
    "BackupFailed": Explanation(
        "The last attempt to make a backup failed. The database itself is not affected, but its newest commits are in no backup.",
        "Remove the cause. The backup is retried automatically; to try at once:",
        "backup",
    ),
    "BackupOld": Explanation("The last backup is older than its schedule allows.", "Make one now:", "backup"),
    "ProofFailed": Explanation(
        "A backup has failed its verification, so it may not be restorable. The database itself is not affected.",
        "Remove the cause, then make and verify a new backup:",
        "backup --prove",
    ),
    "ProofOld": Explanation("The verification of backups is overdue.", "Make and verify one now:", "backup --prove"),
    # Pooler, Lakehouse, RolesApplied
    "NoPoolerServes": Explanation("Clients cannot connect through the pooler.", _LOGS, "logs"),
    "MirrorStarting": Explanation("The mirror of tables in the lakehouse is starting.", weight=Weight.WORK),
    "TablesCopying": Explanation("Tables are being copied to the lakehouse.", weight=Weight.WORK, quotes=False),
    "TablesBehind": Explanation(
        "The lakehouse lags behind the database. Commits are not affected.", "See which tables lag:", "lakehouse"
    ),
    "TableStopped": Explanation(
        "A table is no longer mirrored to the lakehouse. Commits are not affected.", "See each table:", "lakehouse"
    ),
    "MirrorFailing": Explanation("Nothing reaches the lakehouse. Commits are not affected.", _LOGS, "logs"),
    "EntryPending": Explanation("Declared roles or databases are yet to be applied.", weight=Weight.WORK),
    "EntryFailed": Explanation(
        "A declared role or database could not be applied.", "Correct its entry in the manifest, or its password."
    ),
    # FaultTolerant
    "OneMachine": Explanation(
        "The manifest demands that the database survive the loss of a node or a zone, but everything runs on this machine.",
        "Remove spec.mustSurvive, or run the lakebase on Kubernetes.",
        quotes=False,
    ),
    "SafekeepersTogether": Explanation(
        f"{_FRAGILE} Most {_SAFEKEEPERS} are in one place.",
        "Provide three nodes or zones that admit them. On a test cluster, set spec.mustSurvive to Nothing.",
    ),
    "ComputesTogether": Explanation(
        "The primary and all its standbys are in one place.",
        "Delete the pod of a replica or a spare, so that it moves.",
    ),
    "NowhereElse": Explanation(_FRAGILE, "Add or uncordon nodes, or widen the manifest's overlay."),
    "NoZones": Explanation(
        "The database may not survive the loss of a zone.",
        "Give the nodes the label topology.kubernetes.io/zone, or set spec.mustSurvive to Node.",
    ),
    "ZonesUnknown": Explanation(
        "It is unknown whether the database survives the loss of a zone.", "Set readNodes in the operator's chart."
    ),
    # FencingArmed, Fenced, Paused
    "Unconfirmed": Explanation(
        f"No majority of the {_SAFEKEEPERS} confirms which server may write.",
        f"If this lasts, bring the safekeepers back. {_LOGS}",
        "logs",
        quotes=False,
    ),
    "MajorityFenced": Explanation(
        "Somebody has fenced the database, which stops all writes.",
        "To allow writes again:",
        "fence --release",
        Weight.OUTAGE,
        quotes=False,
    ),
    "Declared": Explanation(
        "The manifest pauses the operator. PostgreSQL is left as it is, but nothing is repaired, and there is no failover.",
        "Set spec.paused to false.",
        quotes=False,
    ),
    # PostgresChecked, SlotsValid, MigrationStreams, MajorAsDeclared
    "CheckRunning": Explanation(
        "A new minor release of PostgreSQL is being checked.", weight=Weight.WORK, quotes=False
    ),
    "CheckFailed": _CHECK_FAILED,
    "CheckSkipped": Explanation(
        "This minor release of PostgreSQL runs without Lakebase's check.", "Remove spec.postgres.allowUntestedMinor."
    ),
    "SlotInvalid": Explanation(
        "A logical replication slot is invalid, so its consumer misses changes.",
        "Drop the slot, and start its consumer from a new copy.",
    ),
    "MigrationStalled": Explanation(
        "A migration makes no progress, and WAL fills the disk of its source.", "See why:", "migrate status"
    ),
    "MigrationInterrupted": Explanation("A migration cannot continue.", "See what is left to do:", "migrate status"),
    "OtherMajor": Explanation(
        "The manifest names another major version of PostgreSQL than the one that runs.",
        "Declare the running version, or upgrade.",
    ),
    # Progressing
    "Membership": Explanation(f"One of the {_SAFEKEEPERS} is being replaced.", weight=Weight.WORK, quotes=False),
    "Resharding": Explanation("The number of page servers is changing. Clients are not affected.", weight=Weight.WORK),
    "Rollout": Explanation(
        "A change is being applied. Servers restart one at a time if they must.", weight=Weight.WORK
    ),
    # Degraded
    "EndOfLogBelowCommit": Explanation(
        f"A failover has stopped, because the reachable {_SAFEKEEPERS} lack a commit. Clients cannot write.",
        "Bring the missing safekeeper back. If it is gone for good, follow docs/operations/disaster-recovery.md.",
        weight=Weight.OUTAGE,
    ),
    "PagesAheadOfLog": Explanation(
        "PostgreSQL is not started, because the data files are newer than the WAL.", _RECOVERY, weight=Weight.OUTAGE
    ),
    "RestoredCopy": Explanation(
        "This is a copy that shares the object storage of its original, so nothing is started.",
        "If the original is gone, confirm that: see docs/operations/copies-and-deletion.md.",
    ),
    "ImportFailed": Explanation(
        "The import has failed, so there is no database yet.", "Remove the cause, and start over."
    ),
    "StatementFails": Explanation(
        "A statement of postInitSQL or onCreateSQL has failed.",
        "Correct that statement, and leave the earlier ones unchanged.",
    ),
    "DiskShareUsed": Explanation(
        "Commits wait, because this branch has used its share of the disks for WAL.",
        "Enlarge the safekeepers' disks, or delete the branch.",
        weight=Weight.OUTAGE,
        quotes=False,
    ),
    "StartFails": Explanation(
        "PostgreSQL does not start.", "If a setting is the cause, give it a valid value in spec.postgres.parameters."
    ),
    "SettingsRefused": Explanation("PostgreSQL has refused some of spec.postgres.parameters.", _MANIFEST),
    "PostgresCheckFailed": _CHECK_FAILED,
    "UnsupportedRecord": Explanation(
        "PostgreSQL was stopped, because it wrote a kind of WAL that Lakebase cannot store.",
        "Remove the extension that writes it, or go back to the earlier release of PostgreSQL.",
    ),
    "ComputeFailed": Explanation("A PostgreSQL server has failed.", _LOGS, "logs"),
    "AgentUnreachable": Explanation(
        "A PostgreSQL server is still starting, or does not answer the operator.",
        "Wait: a replica is replaced after two minutes. If this lasts, check the network and the logs:",
        "logs",
    ),
    "ReplicaBehind": Explanation(
        "A replica is stuck or far behind, so its queries see old data.",
        "End long queries on it, or give it more processor time.",
    ),
    "SortOrderChanged": Explanation(
        "The system sorts text differently than when the indexes were built, so queries may miss rows.",
        "Rebuild the indexes.",
    ),
    "SafekeeperMissing": Explanation(
        f"Not all {_SAFEKEEPERS} answer. Commits go on as long as a majority does.",
        "Wait: a missing one is restarted or replaced automatically. The logs may say why it went:",
        "logs",
    ),
    "DiskFailed": Explanation(
        f"The disk of one of the {_SAFEKEEPERS} has failed. The others have its WAL.", "Check that disk."
    ),
    "ReshardingFailed": Explanation(
        "The number of page servers could not be changed. The old ones go on serving.",
        "Make room for old and new ones at the same time. The change is retried after 10 minutes.",
    ),
    "VolumeStaysSmall": Explanation(
        "A disk cannot grow to its declared size.",
        "Check the storage class and the quota: see VolumeStaysSmall in docs/reference/conditions.md.",
    ),
    "CannotStart": Explanation(
        "One of the lakebase's servers cannot start.", "Remove the cause; the start is retried."
    ),
    "NameTaken": Explanation(
        "Another Kubernetes object has a name that is needed here.", "Remove that object, or rename one of the two."
    ),
    "CertificateRefused": Explanation(
        "One of the lakebase's servers shows a wrong certificate.",
        "Check the clocks, and that no other lakebase uses its address.",
    ),
    "ManifestRefused": Explanation("The manifest has a mistake. The last valid one stays in force.", _MANIFEST),
    "LakebaseMissing": _NO_LAKEBASE,
    "LakebaseReplaced": Explanation("This branch's data went with its lakebase.", "Delete the branch."),
    "LakebaseNotReady": Explanation(
        "This branch has no failover until its lakebase is ready.", "Look at the lakebase's status."
    ),
}
"""By reason. `DiskFull` is missing: its words depend on how many disks are full."""
