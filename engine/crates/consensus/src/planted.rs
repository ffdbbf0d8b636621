//! Well-known mistakes of consensus that tests plant. `docs/internals/testing.md` says which tests look for them.

pgtypes::planted_bugs! {
    AckBeforeFlush,
    AcceptStaleTerm,
    ForgetTermOnRestart,
    CommitOlderTerm,
    ForgetPromises,
    ServeIncompleteRecord,
    ReplacedDiskVotes,
    BeginAtTheEnd,
    ServeUncommitted,
    RemoveBeforeBegun,
    TrustCopies,
}
