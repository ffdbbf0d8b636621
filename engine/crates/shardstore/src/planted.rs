//! Planted bugs: mistakes that tests switch on, one at a time, to prove that the simulator would find them.
//!
//! Only the feature `planted-bugs` makes that possible. No product build has it, and there [`Bug::is_planted`] costs nothing.
//! `tests/sim/planted_bugs.sh` looks for these bugs.

/// A bug that can be planted. Where the code asks [`Bug::is_planted`], a comment says what the bug does.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Bug {
    RemoveWithoutSurvey = 1,
    SurveyIgnoresClaims,
    SurveyIgnoresMapChange,
    SurveySkipsNewHeir,
    ReleaseAtStart,
    NoClaimCheck,
    ManifestBeforeUpload,
    SweepOwnLayers,
    CensusSkipsBranches,
    CensusSkipsUnmade,
    CensusSkipsFirstShards,
    CensusIgnoresNewBranches,
    AllOwnLayersArePrivate,
    SweepListedBranches,
}

#[cfg(feature = "planted-bugs")]
static PLANTED: core::sync::atomic::AtomicU8 = core::sync::atomic::AtomicU8::new(0);

impl Bug {
    /// All bugs, by the names that scripts use.
    #[cfg(feature = "planted-bugs")]
    pub const ALL: [(&str, Bug); 14] = [
        ("remove-without-survey", Bug::RemoveWithoutSurvey),
        ("survey-ignores-claims", Bug::SurveyIgnoresClaims),
        ("survey-ignores-map-change", Bug::SurveyIgnoresMapChange),
        ("survey-skips-new-heir", Bug::SurveySkipsNewHeir),
        ("release-at-start", Bug::ReleaseAtStart),
        ("no-claim-check", Bug::NoClaimCheck),
        ("manifest-before-upload", Bug::ManifestBeforeUpload),
        ("sweep-own-layers", Bug::SweepOwnLayers),
        ("census-skips-branches", Bug::CensusSkipsBranches),
        ("census-skips-unmade", Bug::CensusSkipsUnmade),
        ("census-skips-first-shards", Bug::CensusSkipsFirstShards),
        ("census-ignores-new-branches", Bug::CensusIgnoresNewBranches),
        ("all-own-layers-are-private", Bug::AllOwnLayersArePrivate),
        ("sweep-listed-branches", Bug::SweepListedBranches),
    ];

    /// Plants the bug `name` in this process and returns it; `None` if no bug has that name.
    #[cfg(feature = "planted-bugs")]
    pub fn plant(name: &str) -> Option<Bug> {
        let (_, bug) = Bug::ALL.into_iter().find(|(known, _)| *known == name)?;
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
