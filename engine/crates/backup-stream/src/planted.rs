//! Planted bugs: mistakes that tests switch on, one at a time, to prove that the simulator would find them.
//!
//! Only the feature `planted-bugs` makes that possible; no product build has it. `tests/sim/planted_bugs.sh` looks for these bugs.

/// A bug that can be planted. Where the code asks [`Bug::is_planted`], a comment says what the bug does.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Bug {
    TrustCreated = 1,
    TrustRead,
    FailedIsCreated,
    ShipAfterEnd,
    ShipAfterSeal,
    HideGap,
    AnySealIsOwn,
    EndAfterCancel,
    CancelOnlyEnded,
    PruneNewest,
    ForgetLeases,
    LowerAtOnce,
    LendFromObject,
    LendBeforeCreated,
    LeaseFromAnswer,
    WaitWithoutMargin,
    ReviveAfterStart,
    ConfirmUnwritten,
    ReviveKeepsNumber,
    FollowFailed,
    LendUnlisted,
}

#[cfg(feature = "planted-bugs")]
static PLANTED: core::sync::atomic::AtomicU8 = core::sync::atomic::AtomicU8::new(0);

impl Bug {
    /// Plants the bug `name` in this process and returns it; `None` if no bug has that name.
    #[cfg(feature = "planted-bugs")]
    pub fn plant(name: &str) -> Option<Bug> {
        let bug = match name {
            "trust-created" => Bug::TrustCreated,
            "trust-read" => Bug::TrustRead,
            "failed-is-created" => Bug::FailedIsCreated,
            "ship-after-end" => Bug::ShipAfterEnd,
            "ship-after-seal" => Bug::ShipAfterSeal,
            "hide-gap" => Bug::HideGap,
            "any-seal-is-own" => Bug::AnySealIsOwn,
            "end-after-cancel" => Bug::EndAfterCancel,
            "cancel-only-ended" => Bug::CancelOnlyEnded,
            "prune-newest" => Bug::PruneNewest,
            "forget-leases" => Bug::ForgetLeases,
            "lower-at-once" => Bug::LowerAtOnce,
            "lend-from-object" => Bug::LendFromObject,
            "lend-before-created" => Bug::LendBeforeCreated,
            "lease-from-answer" => Bug::LeaseFromAnswer,
            "wait-without-margin" => Bug::WaitWithoutMargin,
            "revive-after-start" => Bug::ReviveAfterStart,
            "confirm-unwritten" => Bug::ConfirmUnwritten,
            "revive-keeps-number" => Bug::ReviveKeepsNumber,
            "follow-failed" => Bug::FollowFailed,
            "lend-unlisted" => Bug::LendUnlisted,
            _ => return None,
        };
        PLANTED.store(bug as u8, core::sync::atomic::Ordering::Relaxed);
        Some(bug)
    }

    /// Whether this bug is planted in this process.
    #[cfg(feature = "planted-bugs")]
    pub fn is_planted(self) -> bool {
        PLANTED.load(core::sync::atomic::Ordering::Relaxed) == self as u8
    }

    /// Whether this bug is planted: never, without the feature `planted-bugs`.
    #[cfg(not(feature = "planted-bugs"))]
    pub const fn is_planted(self) -> bool {
        false
    }
}
