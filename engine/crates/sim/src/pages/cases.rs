//! Counts how often the runs reached the cases for which the rules exist. A simulation that misses one proves nothing about it.

use std::fmt;

/// Something that happens in a run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Case {
    Event,
    /// A switch to more shards than before.
    Split,
    /// A switch to an heir with several parents.
    Merge,
    GiveUp,
    /// A step arrived after the map had moved on.
    StaleStep,
    /// A switch or finish was refused, because an heir lacked its manifest or its kept files.
    StepNotReady,
    /// A manifest names several pieces of one layer.
    SeveralPieces,
    /// An heir starts with a layer that is cut at an earlier position than its file's end.
    CutPositions,
    /// A page server started again with the disk and the generation of an earlier process.
    Restart,
    /// An owner wrote a manifest after a higher generation was claimed.
    ZombieManifest,
    /// The owner of a retired shard wrote a manifest.
    RetiredManifest,
    /// A manifest arrived after its sender had died or had been told of a failure.
    LateManifest,
    /// An owner found its next manifest written by an earlier process.
    ManifestTaken,
    /// A removal of layers arrived after its sender had died or had been told of a failure.
    LateRemoval,
    /// A shard removed a layer of another shard.
    InheritedRemoved,
    /// A sweep removed layers.
    OrphansRemoved,
    /// A removal or sweep was put off.
    RemovalPutOff,
    /// An heir took over kept files that a parent had confirmed.
    FilesInherited,
    ArchiveRemoved,
    BranchMade,
    /// A branch was made that names layers of two other branches.
    BranchOfBranch,
    /// A branch was made at a position before its parent's own log.
    BranchBeforeParent,
    /// An attempt to make a branch found a manifest of another attempt.
    BranchResumed,
    /// The parent's horizon passed the position of a listed branch.
    BranchBeforeHistory,
    /// Another step of the branch list came first.
    ListStepOvertaken,
    MainSwitched,
    FirstBranchRemoved,
    /// A branch was removed while a child of it stayed.
    ParentRemoved,
    /// A branch was removed before it was made.
    UnmadeRemoved,
    /// A shard removed a layer of another branch that is listed.
    OtherBranchLayerRemoved,
    /// An object of a removed branch arrived.
    RemovedBranchWrote,
}

impl Case {
    const ALL: [Case; 31] = [
        Case::Event,
        Case::Split,
        Case::Merge,
        Case::GiveUp,
        Case::StaleStep,
        Case::StepNotReady,
        Case::SeveralPieces,
        Case::CutPositions,
        Case::Restart,
        Case::ZombieManifest,
        Case::RetiredManifest,
        Case::LateManifest,
        Case::ManifestTaken,
        Case::LateRemoval,
        Case::InheritedRemoved,
        Case::OrphansRemoved,
        Case::RemovalPutOff,
        Case::FilesInherited,
        Case::ArchiveRemoved,
        Case::BranchMade,
        Case::BranchOfBranch,
        Case::BranchBeforeParent,
        Case::BranchResumed,
        Case::BranchBeforeHistory,
        Case::ListStepOvertaken,
        Case::MainSwitched,
        Case::FirstBranchRemoved,
        Case::ParentRemoved,
        Case::UnmadeRemoved,
        Case::OtherBranchLayerRemoved,
        Case::RemovedBranchWrote,
    ];
}

/// How often each [`Case`] happened.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub struct Cases([u64; Case::ALL.len()]);

impl Cases {
    /// Adds the counts of another run.
    pub fn add(&mut self, other: &Cases) {
        self.0.iter_mut().zip(other.0).for_each(|(sum, count)| *sum += count);
    }

    /// The cases that happened fewer than `least` times.
    pub fn rarer_than(&self, least: u64) -> Vec<Case> {
        Case::ALL.into_iter().filter(|case| self.0[*case as usize] < least).collect()
    }

    pub(super) fn count(&mut self, case: Case, times: u64) {
        self.0[case as usize] += times;
    }
}

impl fmt::Debug for Cases {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(Case::ALL.map(|case| (case, self.0[case as usize]))).finish()
    }
}
