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
    """For `Commands.fill`."""
    verb: str = ""
    """The command that goes with the advice, without the words that name the lakebase."""
    weight: Weight = Weight.PROBLEM
    quotes: bool = True
    """Whether the condition's message adds something to `text`."""
    operand: str = ""
    """What follows the words that name the lakebase."""


_SAFEKEEPERS = "safekeepers (the servers that store WAL)"
_LOGS = "Look for the cause in the logs:"
_MANIFEST = "Correct the manifest, and apply it again."
_RECOVERY = 'To get the data back, see "Disaster recovery" in the manual.'

_NO_MAJORITY = Explanation(
    f"Commits wait, because the primary cannot reach a majority of the {_SAFEKEEPERS}. No commit is lost.",
    f"Get the safekeepers running and reachable again, and commits continue by themselves. {_LOGS}",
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
    "The installed minor release of PostgreSQL has failed Lakebase's compatibility check, and is not started.",
    "Go back to the earlier release of PostgreSQL.",
)
_SIGNER = Explanation(
    "The certificate authority in spec.certificateAuthority cannot sign certificates, or expires soon. "
    "Without a valid certificate from it, clients that trust only this authority will refuse to connect.",
    "Renew that authority's certificate and key.",
)
_NO_PRIMARY = Explanation("Clients cannot write until the primary has started.", weight=Weight.OUTAGE)
_NO_LAKEBASE = Explanation(
    "This branch cannot run, because the lakebase that it was created from does not exist.",
    "Recreate the lakebase that spec.cluster names, or delete the branch.",
)
_STREAM_LAGS = Explanation(
    "Recent commits have not reached the backups' store. The database itself is not affected.", _LOGS, "logs"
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
    "AwaitsStream": Explanation(
        "Clients cannot connect, because the bucket of spec.backup does not work.",
        "Repair the bucket. If you are sure that no standby has taken over, remove spec.backup.stream instead.",
        weight=Weight.OUTAGE,
    ),
    "PrimaryStarting": _NO_PRIMARY,
    "NoPrimary": _NO_PRIMARY,
    "EndpointElsewhere": Explanation(
        "The read-write address does not point to the primary yet. This normally takes a moment.",
        weight=Weight.OUTAGE,
        quotes=False,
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
        "Restore the files from the bucket's versions and restart the page server, or restore a backup.",
    ),
    # ObjectStorage, ConditionalWrites, Certificates
    "TakesNothing": _STORE_AWAY,
    "NoAnswer": _STORE_AWAY,
    "NoAccess": Explanation(
        "Object storage, which holds the data files, denies access. Nothing is lost. But WAL piles up on the local disks, and "
        "commits will wait once those are full.",
        "Correct the access keys for object storage, or their permissions. "
        "Page servers and safekeepers read new keys only when they restart.",
    ),
    "ConditionsIgnored": Explanation(
        "Object storage ignores conditional writes (If-None-Match), which prevent overwriting an existing file. "
        "An old page server that still runs, or a copy of this lakebase, could therefore overwrite data.",
        "Turn conditional writes on, or move to an object storage service that supports them.",
        quotes=False,
    ),
    "ShardOutgrowsMemory": Explanation(
        "A page server has so many pages that it is running out of memory for finding them. Nothing is lost. But once that "
        "memory is full, reads of data that is not cached get slower.",
        "Add page servers, which needs no downtime: raise spec.pageServers.shards, or the max of spec.pageServers.autoscale.",
    ),
    "SettingsOverridden": Explanation(
        "Lakebase overrides some of the PostgreSQL settings in the manifest, always or in the cases named.",
        "Remove them from spec.postgres.parameters.",
    ),
    "MaxLossEvaded": Explanation(
        "A takeover by a standby can lose more commits than spec.backup.maxLoss says.",
        "Remove synchronous_commit from spec.postgres.parameters.",
    ),
    "NotRenewed": Explanation(
        "Certificates of the lakebase's own servers were not renewed. When they expire, the database stops.",
        "Check that spec.paused is not set in the manifest, and read the operator's log.",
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
    # Streaming
    "StreamStarting": Explanation("The stream of WAL to the backups' store is starting.", weight=Weight.WORK),
    "StreamBehind": _STREAM_LAGS,
    "StreamFailing": _STREAM_LAGS,
    "StreamGap": Explanation(
        "The stream of WAL to the backups' store has a gap, so new commits could not be restored.",
        "Wait for the next backup, which starts by itself.",
        quotes=False,
    ),
    "CommitsHeld": Explanation(
        "Commits wait, because the stream of WAL to the backups' store is more than backup.maxLoss behind.",
        "Repair the stream. Removing backup.maxLoss releases them at once, but is safe only if nobody promotes the standby.",
        weight=Weight.OUTAGE,
    ),
    "MaxLossPending": Explanation(
        "A change of backup.maxLoss is not in force yet. It needs all computes, with an engine that knows the field.",
        weight=Weight.WORK,
    ),
    "StreamSealed": Explanation(
        "A standby has taken over, so this lakebase accepts no writes.",
        "Send clients to the standby, or run `{revive}` if it never started. Read the commits that it lacks in a branch:",
        "branch create",
        Weight.OUTAGE,
        quotes=False,
        operand="NAME",
    ),
    "SealedButPaused": Explanation(
        "A standby has taken over, but this lakebase is paused and still accepts writes. The standby will never get them.",
        "Set spec.paused to false at once: the lakebase then fences itself.",
        weight=Weight.OUTAGE,
        quotes=False,
    ),
    "HandingOver": Explanation(
        "Writes have ended for a planned move to the standby.",
        "Promote the standby. To write here again instead:",
        "handover --cancel",
        Weight.OUTAGE,
        quotes=False,
    ),
    "SourceHandedOver": Explanation(
        "The other region has ended its writes, and waits for this one.", "Take over:", "promote", quotes=False
    ),
    "SourceSilent": Explanation(
        "The stream from the other region has stopped. That lakebase sleeps, is down, or cannot reach the bucket.",
        "Look at its status. If it is lost, see what a takeover would lose:",
        "promote --dry-run",
    ),
    "StreamUnreadable": Explanation(
        "This standby cannot read the stream, and so could not take over.",
        "Check spec.standby.from and its credentials.",
    ),
    "StreamUnsound": Explanation(
        "The backup or its stream has failed its verification here, so a takeover may fail.",
        "Remove the cause. The verification is repeated each hour, and after a change of the manifest.",
    ),
    "LoginsDiffer": Explanation(
        "Clients could not log in here as they do at the source.",
        "Copy the source's passwords and certificate authority. They are compared again within a minute.",
    ),
    "OtherStandbyPromoted": Explanation("Another standby has taken over, so this one never can.", "Delete it."),
    "TakeoverBlocked": Explanation(
        "A takeover would be refused now.", "Remove the cause, and check again:", "promote --dry-run"
    ),
    "SealUnconfirmed": Explanation(
        "Another standby has begun to take over, so the source accepts no writes.",
        "If that standby has failed or was deleted, use the command `revive` at the source, or take over here:",
        "promote",
    ),
    "ProbeUnanswered": Explanation(
        "The source may go on accepting writes after a takeover, even with backup.maxLoss.",
        "Let spec.standby.from name the very bucket of the source's backup.to, or upgrade the source's engine.",
    ),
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
    "MirrorFailing": Explanation(
        "No changes are being copied to the lakehouse. Commits are not affected.", _LOGS, "logs"
    ),
    "EntryPending": Explanation(
        "Roles or databases in the manifest have not been created or updated yet.", weight=Weight.WORK
    ),
    "EntryFailed": Explanation(
        "A role or database is not as the manifest declares it.",
        "Correct what the message names: in the manifest, in a password or an installation, or with SQL.",
    ),
    # FaultTolerant
    "OneMachine": Explanation(
        "The manifest demands that the database survive the loss of a node or a zone, but everything runs on this machine.",
        "Remove spec.mustSurvive, or run the lakebase on Kubernetes.",
        quotes=False,
    ),
    "SafekeepersTogether": Explanation(
        f"{_FRAGILE} Most {_SAFEKEEPERS} are on one node or in one zone.",
        "Provide three nodes or zones where their pods can be scheduled. On a test cluster, set spec.mustSurvive to Nothing.",
    ),
    "ComputesTogether": Explanation(
        "The primary and all its replicas and spares are on one node or in one zone.",
        "Delete the pod of a replica or a spare, so that Kubernetes schedules it elsewhere.",
    ),
    "NowhereElse": Explanation(
        _FRAGILE,
        "Add or uncordon nodes, or allow more nodes in the manifest's overlay (node selector, affinity, tolerations).",
    ),
    "NoZones": Explanation(
        "The loss of one zone could stop the database: a node has no zone label, so safekeepers cannot be spread over zones.",
        "Give the nodes the label topology.kubernetes.io/zone, or set spec.mustSurvive to Node.",
    ),
    "ZonesUnknown": Explanation(
        "It is unknown whether the loss of one zone would stop the database, because the operator is not allowed to read nodes.",
        "Set readNodes to true in the operator's Helm chart.",
    ),
    # FencingArmed, Fenced, Paused
    "Unconfirmed": Explanation(
        f"Fewer than a majority of the {_SAFEKEEPERS} have confirmed that they accept WAL only from the current "
        "primary, so commits may wait.",
        f"If this lasts, get the safekeepers running and reachable again. {_LOGS}",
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
        "The operator is paused by spec.paused in the manifest. PostgreSQL is left as it is, "
        "but nothing is repaired, and there is no failover.",
        "Set spec.paused to false.",
        quotes=False,
    ),
    # ComputesSized
    "NodeFull": Explanation(
        "A compute cannot reserve the CPU or memory that the load calls for. It keeps running, but may be slow or be evicted.",
        "Make room on its node, switch over to a replica that has room, or use larger nodes.",
    ),
    "ResizeRefused": Explanation(
        "Kubernetes refuses to resize a compute, which keeps running with the size that it has.",
        "Remove the cause; the operator tries again each minute.",
    ),
    "LoadUnknown": Explanation(
        "The primary does not report its load, so the computes keep their size.",
        "If you have set spec.postgres.image, build that image from the current engine.",
    ),
    # PostgresChecked, SlotsValid, MigrationStreams, MajorAsDeclared
    "CheckRunning": Explanation(
        "A new minor release of PostgreSQL is being checked for compatibility with Lakebase.",
        weight=Weight.WORK,
        quotes=False,
    ),
    "CheckFailed": _CHECK_FAILED,
    "CheckSkipped": Explanation(
        "This minor release of PostgreSQL runs although it has not passed Lakebase's compatibility check.",
        "Remove spec.postgres.allowUntestedMinor from the manifest.",
    ),
    "SlotInvalid": Explanation(
        "A logical replication slot is invalid, so its consumer misses changes.",
        "Drop the slot, and set up its consumer again with a new initial copy of the data.",
    ),
    "MigrationStalled": Explanation(
        "A migration makes no progress, and WAL is filling the disk of the source server.", "See why:", "migrate status"
    ),
    "MigrationInterrupted": Explanation("A migration cannot continue.", "See what is left to do:", "migrate status"),
    "OtherMajor": Explanation(
        "The major version of PostgreSQL in the manifest differs from the one that is running.",
        "Set spec.postgres.majorVersion to the running version, or use the command `upgrade`.",
    ),
    # Progressing
    "Membership": Explanation(f"One of the {_SAFEKEEPERS} is being replaced.", weight=Weight.WORK, quotes=False),
    "Resharding": Explanation("The number of page servers is changing. Clients are not affected.", weight=Weight.WORK),
    "Rollout": Explanation(
        "A change is being applied. Servers are restarted one at a time where necessary.", weight=Weight.WORK
    ),
    # Degraded
    "EndOfLogBelowCommit": Explanation(
        f"A failover has stopped, because the reachable {_SAFEKEEPERS} lack a commit. Clients cannot write.",
        'Bring the missing safekeeper back. If it is gone for good, see "Disaster recovery" in the manual.',
        weight=Weight.OUTAGE,
    ),
    "PagesAheadOfLog": Explanation(
        "PostgreSQL is not started, because the data files in object storage contain changes that are missing "
        "from the safekeepers' WAL.",
        _RECOVERY,
        weight=Weight.OUTAGE,
    ),
    "RestoredCopy": Explanation(
        "This lakebase is a copy of another one and uses the same object storage. It is not started, "
        "because two lakebases that write to the same files could both lose data.",
        'If the original will never run again, you can let the copy start: see "A copy of a namespace" in the manual.',
    ),
    "ImportFailed": Explanation(
        "The import has failed, so there is no database yet.",
        "Fix the cause, then delete the lakebase and create it again.",
    ),
    "StatementFails": Explanation(
        "The database cannot be set up: an SQL statement of the manifest has failed, or the data does not fit.",
        "Correct what the message names. Leave statements that have already run unchanged.",
    ),
    "DiskShareUsed": Explanation(
        "Commits wait, because this branch's WAL has reached its limit on the safekeepers' disks.",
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
        "Remove the extension that writes such WAL, or go back to the earlier release of PostgreSQL.",
    ),
    "ComputeFailed": Explanation("A PostgreSQL server has failed.", _LOGS, "logs"),
    "AgentUnreachable": Explanation(
        "A PostgreSQL server is still starting, or does not answer the operator.",
        "Wait: a replica is replaced after two minutes. If this lasts, check the network and the logs:",
        "logs",
    ),
    "ReplicaBehind": Explanation(
        "A replica is stuck or far behind, so its queries see old data.",
        "End long queries on it, or give it more CPU.",
    ),
    "SortOrderChanged": Explanation(
        "The operating system's collations sort text differently than when the indexes were built, so these are rebuilt.",
        "Meanwhile only superusers are admitted. If the rebuild fails, correct what the message names, and restart the primary.",
    ),
    "LocaleDiffers": Explanation(
        "A database was created with another encoding or locale than the manifest declares, and that cannot change.",
        "Write the database's values into the manifest, or load a dump into a new database.",
    ),
    "SafekeeperMissing": Explanation(
        f"Not all {_SAFEKEEPERS} answer. Commits go on as long as a majority does.",
        "Wait: a missing one is restarted or replaced automatically. The logs may say why it stopped:",
        "logs",
    ),
    "SafekeeperSetBack": Explanation(
        f"The disk of one of the {_SAFEKEEPERS} was set back to an earlier state, as by a snapshot.",
        'Make sure that the other safekeepers run. If one is gone for good, see "Disaster recovery" in the manual.',
    ),
    "DiskFailed": Explanation(
        f"The disk of one of the {_SAFEKEEPERS} has failed. The other safekeepers have copies of its WAL.",
        "Check that disk.",
    ),
    "ReshardingFailed": Explanation(
        "The number of page servers could not be changed. The existing page servers keep working.",
        "Provide enough resources to run the old and the new page servers at the same time. "
        "The change is retried after 10 minutes.",
    ),
    "RolloutFailed": Explanation(
        "Restarts have begun, and do not get on. With the chart's rollouts.atOnce, other lakebases wait for their new image.",
        "Fix the cause: the operator keeps trying.",
    ),
    "VolumeStaysSmall": Explanation(
        "A volume cannot be enlarged to the size in the manifest.",
        "Let the storage class expand volumes, or raise the quota. "
        "Then remove the annotation lakebase.dev/refused-size from the volume's claim, so that the operator tries again.",
    ),
    "CannotStart": Explanation(
        "One of the lakebase's servers cannot start.", "Remove the cause; the start is retried."
    ),
    "NameTaken": Explanation(
        "The operator cannot create one of this lakebase's Kubernetes objects, "
        "because an unrelated object already has the same name.",
        "Delete or rename the unrelated object, or give this lakebase or branch another name.",
    ),
    "CertificateRefused": Explanation(
        "One of the lakebase's servers presents a TLS certificate that is not accepted.",
        "Check that the machines' clocks are right, and that no other lakebase uses that server's address.",
    ),
    "ManifestRefused": Explanation("The manifest has a mistake. The last valid manifest remains in effect.", _MANIFEST),
    "LakebaseMissing": _NO_LAKEBASE,
    "LakebaseReplaced": Explanation("This branch's data was lost when its lakebase was deleted.", "Delete the branch."),
    "LakebaseNotReady": Explanation(
        "The lakebase that this branch was created from is not ready. Until it is, "
        "the branch's primary is not replaced if it fails.",
        "Look at the lakebase's status.",
    ),
}
"""By reason. `DiskFull` is missing: its words depend on how many disks are full."""
