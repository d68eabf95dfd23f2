//! Injected bugs, which show that the tests can fail.
//!
//! Only the unpublished packages in `tools/planted/` compile them, with `cfg(planted)`. Everywhere else, `planted!` is
//! the constant `false`.

/// Whether any of the given bugs is injected. It is always `false` outside `tools/planted/`.
#[macro_export]
macro_rules! planted {
    ($($bug:ident)|+) => {{
        #[cfg(planted)]
        {
            $($crate::planted::is_chosen($crate::planted::Bug::$bug))||+
        }
        #[cfg(not(planted))]
        {
            false
        }
    }};
}

#[cfg(planted)]
pub use chosen::{Bug, choose, is_any_chosen, is_chosen};

#[cfg(planted)]
mod chosen {
    use std::cell::Cell;

    macro_rules! bugs {
        ($($bug:ident: $words:literal,)*) => {
            /// A bug that can be injected. Each one omits a rule of the protocol.
            #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
            pub enum Bug {
                $(#[doc = $words] $bug,)*
            }

            impl Bug {
                /// Every bug.
                pub const ALL: &[Self] = &[$(Self::$bug,)*];

                /// Describes the bug.
                pub fn words(self) -> &'static str {
                    match self {
                        $(Self::$bug => $words,)*
                    }
                }
            }
        };
    }

    bugs! {
        AppendWithoutFence: "an append does not check the ballot",
        AppendWithoutPredecessor: "an append does not check the segment before it",
        CreateIsTheFence: "an append checks nothing, as if creating a name that must not exist were a fence",
        PreviousWalLeftOpen: "the first append leaves no mark at the previous WAL's end",
        AcknowledgedBeforeZooKeeper: "what was proposed counts as acknowledged when its append is issued",
        UnknownAppendIsDone: "an append of unknown outcome counts as done",
        UnrefusedIsDone: "what shares a transaction with a refused request counts as done",
        UnknownAppendIsFailed: "clients are told that nothing was done when an append's outcome is unknown",
        DeposedAnswersDone: "a deposed leader answers its clients `done`",
        SealWithoutCompare: "a seal takes the ballot whatever its version is",
        SealBySupersededProcess: "a seal does not check that its process is still the registered one",
        AnyBallotIsOwn: "a seal of unknown outcome is taken for won if the ballot moved at all",
        LateSealForgotten: "a ballot that names this very process, which does not lead, is not given back",
        ReadBeforeSeal: "a successor reads first and seals then",
        PassWithoutOpening: "a read pass begins without a fenced transaction on its session",
        PassOverTwoSessions: "a read pass goes on over a change of session",
        PassBehindWhatIsCommitted: "a read pass begins behind what raft-rs has committed but not handed over yet",
        MissingSegmentIsTheEnd: "a segment that cannot be found ends the log",
        OlderWalSkipped: "only the last two WALs are read",
        ClosingCheckIgnored: "what a read pass found is believed though the ballot moved meanwhile",
        NoReplay: "a node joins or stands on its own log, without what it read",
        LocalLogIsToldByIndex: "a local entry is kept because the WAL has one of the same index",
        RestoreKeepsTheOldLog: "a restore keeps the log that the snapshot replaces",
        ApplyInTheMiddleOfARestore: "entries are applied while a snapshot is being restored",
        AppliedIndexLost: "a durable machine's applied index is lost",
        ReadWithoutFence: "a local read is answered as a linearizable one",
        ReadByAnEarlierFence: "a read is confirmed by a transaction issued before it arrived",
        ReadBeforeOwnTerm: "a read waits neither for an entry of the leader's own term nor for what was committed",
        AnyIncarnationIsHeard: "messages of, and to, earlier lives of a node are stepped",
        OldMessagesToANewLife: "what raft-rs has to say to a node's former life is sent to its new one",
        StaleProgress: "a leader goes on believing what a node's former life acknowledged",
        TermsFromPeers: "terms are believed from peers, not from the ballot alone",
        TrimByAppliedIndex: "a trim deletes what this leader has applied, whether a snapshot covers it or not",
        TrimmedFirstSegmentMayReturn: "a late copy of a trimmed first segment still fits behind the header",
        SweepWithoutFence: "a sweep deletes without checking the ballot",
        CollectionForgetsTheNewest: "a collection takes what only the newest snapshot needs",
        PointerBeforeChunks: "the snapshot pointer moves before every chunk is there",
        SnapshotWithoutSessions: "a snapshot lacks the client sessions",
        RetriesAreAppliedAgain: "a retried request of a client session is applied again",
        SuccessorKnowsNoCommit: "a successor does not know that what it replayed is committed",
        TokensOutliveLeadership: "clients of a leadership are not answered when it ends",
        ToldBeforeZooKeeper: "followers are told of entries that ZooKeeper does not have yet",
        TimeBeforeEvents: "a core lets its time pass before it looks at what happened",
        AttemptOfAnyTerm: "a leader accepts a forwarded attempt that is bound to another term",
        RefusalNotCounted: "a refused attempt does not raise its origin's high-water mark",
        RetryOnANewBallot: "an origin retries its open attempts as soon as it sees a new ballot",
        RestoreIgnoredByAttempts: "an origin retries attempts that a restored snapshot may contain",
        TailIsApplied: "a follower applies what it finds in the WAL before the leader has committed it",
        ReadSharesAnEarlierRequest: "a read uses a read index that was requested before it arrived",
        ReadIndexNotAwaited: "a follower answers a read before it has applied the read index",
        TransactionWithoutAnchor: "a transaction does not check that the group at its path is still the same group",
        MembersInUncheckedZnode: "members are changed in a znode that a seal does not check",
        BallotDeleted: "a deletion removes the ballot, and no anchor is checked in its place",
        ParentsDeleted: "a deletion removes the parents of the WALs, chunks, manifests and pins",
        TermsRestart: "a group that reuses a name also reuses its terms, and so the names of its WALs",
        RegistrationDeleted: "an administrator creates and deletes a registration to check that it is absent",
        LostWalIgnored: "a read pass does not check that the last terms have their WALs",
        LostEndIgnored: "a read pass does not compare the last segment with ZooKeeper's count of created children",
        RollbackIsBridged: "a leader appends behind a missing segment without checking that ZooKeeper once had it",
        TickSampledEarly: "a tick is measured before the proposals behind it arrived",
        ClockRunsBeforeTheTerm: "a new leader counts time from before its term",
        FirstTickWaits: "a new leader waits a whole interval before its first tick",
        OutageCounts: "a tick includes the time in which the leader was paused or could not commit",
        SnapshotWithoutVersion: "a snapshot lacks the state machine's version",
        VersionIgnoresSilentPeers: "a leader raises the version without a report from every member",
        VersionOfAnAbsentPeer: "a leader raises the version on the report of a process that is gone",
        ReportsSentOnce: "a replica does not repeat its report",
        EarlyDigestsDropped: "a replica drops a peer's digests of entries that it has not applied yet",
        BothSidesServe: "every replica leads and answers calls during a divergence",
        AnySnapshotIsOfTheSide: "a replica joins the serving side by restoring any snapshot",
        BaselineIsNotFenced: "a deposed leader names the snapshots of the serving side",
        RestoreIsNotAnnounced: "a replica installs a snapshot before the notes say so",
        ReplayKeepsItsSide: "a state takes the side of the one with which its node has led before a restart",
        DiscardedStateReturns: "a state from before a rebuild continues after a restart",
        DivergenceEndsDuringAReplay: "a state that has yet to replay the differing entry counts as of the chosen side",
        EmptyStateReplaysADivergence: "an empty state replays a log that begins before a resolved divergence",
        DivergenceIgnoresSnapshots: "a divergence ends while a snapshot still holds the other side",
        RebuildNeedsNoEvidence: "a replica replaces its state without checking that it is corrupt",
        EmptyStartDropsTheReport: "a replica that starts empty forgets a report that only its disk has",
        SnapshotsOutliveTheirDoubt: "a report leaves the snapshots of its node trusted",
        AuthorIsGuessed: "the author of a snapshot is guessed from its index",
        RecoveryClearsTheDoubt: "a state that an empty replica recovers from a reported snapshot passes for sound",
        DoubtReplacesASoundState: "a sound replica installs a snapshot in doubt",
        AncestorsAreForgotten: "a state that has restored a snapshot stays sound when its author is reported",
        AcceptanceIgnoresAReplacement: "an operator can accept a state that is being replaced",
        RebuildIgnoresAnAcceptance: "an automatic rebuild replaces a state that an operator has accepted meanwhile",
        AcceptanceOverrulesALaterReport: "an acceptance that a replica has not read yet counts for its next report too",
        ReportedStateIsPublished: "a leader takes snapshots of a state that its application has reported as corrupt",
        NotesStayInMemory: "a divergence or a failure is not written to ZooKeeper",
        RiseNeedsNoSnapshot: "the snapshots of an older version are kept after a rise",
        DivergedStateIsRepaired: "a replica that has diverged rebuilds its state without an operator",
        HungStandbyIsAwaited: "the bound on the takeover time waits for a standby that applies nothing",
        VersionIgnoresStops: "the version rises although a replica has stopped",
        LaggingStandbyIsChosen: "a transfer goes to the longest log, whether or not that replica could serve",
        SnapshotWithoutTime: "a snapshot lacks the group time",
        UnfinishedRunKept: "the parts of an unfinished run stay buffered when another entry follows",
        SnapshotInMidRun: "a snapshot covers the first parts of an unfinished run",
        CommitInMidRun: "a durable state's index covers the first parts of an unfinished run",
        RunSurvivesRestore: "a restore keeps the buffered parts of an unfinished run",
        AnyFragmentIsTheNext: "a leader appends a fragment without checking its attempt and offset",
        ManifestBeforePacks: "a manifest is published before all its packs are stored",
        FailedPutIsStored: "a PUT that failed counts as stored",
        ObjectNamesReused: "every leader gives its objects the same names",
        AnyExtentIsContinued: "packs are added to a log extent that an earlier upload may have continued",
        CollectsHigherTerms: "a collection deletes the objects of later leaders",
        CollectsOpenUploads: "a collection deletes uploads that are still in progress",
        CollectsLaterUploads: "a collection deletes uploads that began after it requested its listing",
        CollectsThePrevious: "a collection deletes objects that only the previous manifest names",
        CollectsUploadsInDoubt: "a collection deletes the objects of a manifest that may still be published",
        CollectionUnconfirmed: "objects are deleted without a check of the ballot and the pointer",
        ForeignObjectsIgnored: "a collection goes on although a clone has written to the store",
        ClaimsOncePerTerm: "a leader makes no claim after it has published a manifest",
        PinsIgnored: "a collection deletes what a reader has pinned",
        OutageIsDamage: "an object counts as corrupt because the store does not answer",
        RestoreIdOmitsTheIndex: "the restore of a backup continues one that ends at another index",
        NoOlderSnapshot: "a restore tries only the newest snapshot of a catalog",
        MissingLogPackSkipped: "a restore continues after a log pack that it cannot read",
        AnyHistoryIsContinued: "log packs are applied to a state without comparing its hash",
        StoreHidesRollback: "the history in the store is not compared with the local log",
        RestoringHolderIsAwaited: "a replica with the whole state waits for a candidate that is still copying it",
        FirstRefusalIsDeath: "a starting node takes a refused connection for proof that the leader is dead",
        LinkSetupIsNotAwaited: "a follower replaces a distant leader while its link to that leader is being set up",
        DeletionIsDamage: "a replica reports missing data without looking for its group's tombstone",
        ReturnedLeaderIsMissing: "a follower that slept through an election of ZooKeeper ignores that the leader has reconnected",
        InstallingIsNoProgress: "a candidate counts as stuck while its state machine installs a snapshot",
        ReportedStateOvertakes: "a reported replica takes the ballot from a sound candidate that is still copying",
        RestartForgetsTheCatchUp: "a state that is ahead of its log is replaced by a snapshot, instead of being continued",
        CoveredStateNeedsNoProof: "a state is continued before the position that covers it has been found in the store",
        WaitingIsProgress: "a candidate keeps the ballot while it waits for the store",
        ReportsOnlyOfLinkedPeers: "a leader does not look for the reports of peers that it cannot reach",
        ReportedChunkIsReused: "a leader trusts the chunks that it has read, although a peer reports a corrupt one",
        OldReportStops: "a replica stops because an earlier incarnation of its peer could not recover",
        OutageReplacesObjects: "a leader replaces objects because the store does not answer",
        AnyFollowerHasTheStore: "a leader transfers its leadership to a follower that cannot write to the store",
        LiveOutlivesOtherSessions: "a node never checks that its `live` znode still exists",
        PredecessorNotAsked: "a starting process replaces one that it cannot reach, although that answers through ZooKeeper",
        HostLocksIgnored: "a restart on the same host waits for the old session to expire",
        OddGroupIsSpread: "a node that leads one group more than its peer transfers it",
        SpreadCountsHeartbeats: "a node counts only the ballots in a peer's heartbeats, and gives it too many groups",
        LoadCountsAsDistance: "a busy leader forgets its fastest transaction",
        FirstStoreAnswerSuffices: "a leader transfers its leadership to a follower that is first to see an outage end",
        SmallProbeProvesRoom: "a follower tests a full store with a small object only",
        RejoinKeepsItsTags: "a replica that joins again tags its forwarded calls as its predecessor did",
        AnySnapshotIsFresh: "a rebuild accepts the leader's answer to an earlier request",
        RebuildKeepsTheState: "a rebuild takes the shortest route through the store, which keeps the state",
        RollbackIsKeptSecret: "a replica that finds ZooKeeper rolled back stops, and lets its peers serve on",
        OneServerProvesARollback: "a replica retires its group because its own ZooKeeper server lacks a segment",
        RetiredGroupIsServed: "a replica takes the ballot of a retired group",
        RebuildSurvivesItsSeal: "a rebuild goes on although its node takes over",
        BacklogOutOfOrder: "proposals overtake each other while they wait for the rate cap",
        RefusalSpansAGap: "the refusal of two overdue attempts includes those between them",
        ShutdownAbandonsForwardedWrites: "a follower shuts down before it knows the outcome of its forwarded writes",
        ReadyByRole: "a replica is healthy because it leads or knows a live leader, although nothing moves",
        ReadyOnlyInEveryGroup: "a node that alone serves one group is unready because it cannot serve another",
        ClientsNeverReturn: "a node with a corrupt state keeps sending clients to a peer that has died since",
        OutdatedPeerIsLinked: "a node links to a peer whose registration names no release",
        CompressesUnasked: "a leader compresses segments in a group that is not compressed",
        AnyLackingGroupFailsTheCheck: "a node sends its clients away for a group that no peer serves either",
        PostponedSnapshotIsNoFault: "a leader whose snapshot waits for a hung copy keeps the leadership",
        LateCopyIsAppliedAgain: "the entries that a late copy already has are applied to it",
        LateCopyIsCommittedBack: "a late copy is committed with an index below its own",
        FlushIsNotAwaited: "the local log is compacted before the state machine has flushed those entries",
        RestoreOutlivesItsLog: "a leader deletes the log that a restoring follower needs next",
        StalledRestoreKeepsItsPin: "a restore that does not advance renews its pin",
        HeldLogOutranksWrites: "a leader keeps the log for a restoring follower although the store is full",
        HeldLogIsDeletedButNamed: "a leader deletes the held log, and leaves it in the manifests",
        BacklogMustFitTheStore: "a leader uploads the whole WAL although the store only has room for a snapshot",
        FallbackOutranksWrites: "a leader keeps the older snapshot although the store and the WAL are full",
        LogTakesTheLastRoom: "a leader without a fallback publishes log before it knows that its snapshot fits too",
        AnyRefusalDropsTheFallback: "a leader deletes the older snapshot although the store has not said that it is full",
        OutageIsAFullStore: "a leader gives up stored data because the store is unreachable",
        StandbyOnlyWrites: "a follower does not test that it can read what the leader has published",
        OldManifestIsBelieved: "a follower reports an object as missing that only an obsolete manifest names",
        InstalledStateIsReplaced: "a follower that has just installed a snapshot restores the next one, to save bytes",
    }

    thread_local! {
        static CHOSEN: [Cell<bool>; Bug::ALL.len()] = const { [const { Cell::new(false) }; Bug::ALL.len()] };
        static ANY_CHOSEN: Cell<bool> = const { Cell::new(false) };
    }

    /// Injects exactly these bugs into the current thread, replacing any earlier ones.
    pub fn choose(bugs: &[Bug]) {
        CHOSEN.with(|chosen| Bug::ALL.iter().for_each(|bug| chosen[*bug as usize].set(bugs.contains(bug))));
        ANY_CHOSEN.set(!bugs.is_empty());
    }

    /// Whether any bug is injected on this thread.
    pub fn is_any_chosen() -> bool {
        ANY_CHOSEN.get()
    }

    /// Whether the bug is injected into the current thread.
    pub fn is_chosen(bug: Bug) -> bool {
        CHOSEN.with(|chosen| chosen[bug as usize].get())
    }
}
