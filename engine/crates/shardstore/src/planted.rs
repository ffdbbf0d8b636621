//! Mistakes in storing and removing layers that `tests/sim/planted_bugs.sh` plants, to prove that the simulator finds them.

pgtypes::planted_bugs! {
    RemoveWithoutSurvey,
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
