//! Every injected bug is found by its named detector: a number of random runs, a schedule or a golden script.
//! A bug that another rule masks is found once that rule is removed too.
//!
//! `BEQUEST_BUG` selects one bug, and `BEQUEST_SEEDS` overrides the number of runs. `BEQUEST_SCHEDULE` tries another
//! schedule, which `BEQUEST_TRACE=1` traces. `--nocapture` prints what each detector found.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicUsize, Ordering};

use bequest_recovery::planted::{Bug, choose};

use crate::faults::mix::{self, Mix};
use crate::faults::shrink::Trial;
use crate::suites::{golden, misconfigured, operator, random, schedules};
use crate::{THREADS, of_seed, panic_message, quietly, setting};

mod saved_scripts;

/// A search ends at its first failure. The limit is generous, because any change to the core changes every run.
const RUNS_MAX: u64 = mix::BASE_SEEDS;

/// How a bug is found.
#[derive(Clone, Copy, Debug)]
enum By {
    /// By one of the first random runs.
    Runs,
    /// By one of the first random runs of this mix.
    RunsOf(&'static str),
    /// By one of the first runs in which faults spread before their report.
    LatentFaults,
    /// By one of the first runs with a misconfigured store.
    Misconfigurations,
    /// By one of the first runs in which copies are slow.
    SlowCopies,
    /// By one of the first runs with late copies.
    Engines,
    /// By this schedule, in which an invariant breaks.
    Schedule(&'static str),
    /// By this sequence of an operator's actions.
    Scenario(fn()),
    /// By a search of `tests/model/integrity`, because it takes a race that is too narrow for a schedule.
    Model,
    /// By this golden script, whose transcript changes.
    Script(&'static str),
    /// It is masked, for the given reason, by the rules that these other bugs remove. With all of them injected too, an
    /// invariant breaks in this schedule.
    Masked(&'static str, &'static [Bug], &'static str),
    /// It only removes a rule that masks another bug, and is injected together with that bug.
    Mask,
}

/// The detector that must find each bug.
fn by(bug: Bug) -> By {
    use Bug::*;
    match bug {
        LateSealForgotten => By::Schedule("a_seal_that_lands_late_is_given_back"),
        TransactionWithoutAnchor => By::Schedule("a_delayed_vacate_does_not_change_a_recreated_group"),
        PassOverTwoSessions => By::Schedule("a_pass_ends_with_its_session"),
        ClosingCheckIgnored => By::Schedule("a_gap_is_not_corruption_once_the_ballot_has_moved"),
        AnyIncarnationIsHeard => By::Masked(
            "A follower is told nothing that ZooKeeper lacks (`Outbox`), and reads it before it hears anybody: its next life \
                  holds whatever an earlier one acknowledged.",
            &[ToldBeforeZooKeeper],
            "a_heartbeat_to_an_earlier_incarnation_commits_nothing",
        ),
        TermsFromPeers => By::Schedule("a_term_without_a_ballot_is_ignored"),
        OldMessagesToANewLife => By::Masked(
            "Only a heartbeat tells what to commit without telling what of, and heartbeats leave in the step that made \
                  them, behind every link that came up in it (`Core::step`). Besides, what it commits is in ZooKeeper, as above.",
            &[TimeBeforeEvents, ToldBeforeZooKeeper],
            "a_heartbeat_due_as_a_new_incarnation_links_commits_nothing",
        ),
        ReadBeforeOwnTerm => By::Masked(
            "A leader stands once everything in the sealed WALs is in its machine's queue (`Failover::campaign`), and \
                  what it acknowledged itself it has applied: a query behind that in the queue sees both.",
            &[SuccessorKnowsNoCommit],
            "a_read_sees_what_was_replayed",
        ),
        TokensOutliveLeadership => By::Schedule("a_rejoined_replica_vacates_its_predecessors_ballot"),
        SuccessorKnowsNoCommit | TimeBeforeEvents | ToldBeforeZooKeeper => By::Mask,
        PassBehindWhatIsCommitted => By::Script("entries_and_the_order_to_fetch_in_one_step.txt"),
        ApplyInTheMiddleOfARestore => By::Script("a_restore_is_not_disturbed_by_a_write_that_ends.txt"),
        PassWithoutOpening => By::Schedule("a_pass_is_opened_on_its_own_session"),
        ReadByAnEarlierFence => By::Schedule("a_read_is_not_confirmed_by_an_earlier_request"),
        DeposedAnswersDone => By::Schedule("a_deposed_leader_answers_nothing_as_done"),
        SealBySupersededProcess => By::RunsOf("twins"),
        UnrefusedIsDone => By::RunsOf("shared"),
        PointerBeforeChunks => By::RunsOf("connections"),
        AttemptOfAnyTerm => By::Schedule("an_attempt_of_an_earlier_term_is_dropped"),
        RefusalNotCounted => By::Schedule("a_duplicate_of_a_refused_attempt_is_dropped"),
        RetryOnANewBallot => By::Schedule("forwarded_calls_succeed_whenever_the_leader_dies"),
        RestoreIgnoredByAttempts => By::Schedule("an_attempt_that_a_restore_skips_is_unknown"),
        TailIsApplied => By::Schedule("a_write_is_not_acknowledged_from_the_wal_tail"),
        ReadSharesAnEarlierRequest => By::Schedule("a_follower_read_does_not_share_an_earlier_request"),
        ReadIndexNotAwaited => By::Schedule("a_follower_read_waits_for_its_index"),
        MembersInUncheckedZnode => By::Schedule("a_removed_node_does_not_win_with_a_delayed_seal"),
        BallotDeleted => By::Schedule("a_delayed_vacate_does_not_change_a_group_that_reuses_the_name"),
        ParentsDeleted | TermsRestart => By::RunsOf("deletion"),
        RegistrationDeleted => By::Schedule("all_members_are_replaced_without_failing_a_call"),
        LostEndIgnored => By::Schedule("no_node_serves_without_the_last_segments_until_they_are_put_back"),
        RollbackIsBridged => By::Schedule("a_leader_does_not_take_a_rollback_for_deleted_segments"),
        LostWalIgnored => By::Schedule("a_rebirth_refuses_a_server_that_has_lost_the_last_wal"),
        OutdatedPeerIsLinked => By::Schedule("an_outdated_peer_gets_no_link_whoever_leads"),
        CompressesUnasked => By::RunsOf("deletion"),
        TickSampledEarly | ClockRunsBeforeTheTerm | SnapshotWithoutTime => By::RunsOf("time"),
        SnapshotWithoutVersion => By::RunsOf("releases"),
        VersionIgnoresSilentPeers => By::Schedule("the_version_waits_for_every_member"),
        VersionOfAnAbsentPeer => By::Schedule("the_report_of_a_dead_process_raises_no_version"),
        ReportsSentOnce => By::Schedule("a_stop_is_reported_although_messages_are_lost"),
        EarlyDigestsDropped => By::Schedule("a_slow_replica_finds_the_first_divergence"),
        BothSidesServe => By::Schedule("only_the_side_that_led_serves"),
        AnySnapshotIsOfTheSide | DivergenceEndsDuringAReplay => {
            By::Schedule("a_choice_does_not_outlive_the_chosen_state")
        }
        AcceptanceIgnoresAReplacement => By::Schedule("a_state_that_is_being_replaced_is_not_accepted"),
        BaselineIsNotFenced | ReplayKeepsItsSide | RebuildIgnoresAnAcceptance => By::Model,
        RestoreIsNotAnnounced | AncestorsAreForgotten => By::Scenario(operator::descendant_of_a_reported_node),
        DiscardedStateReturns => By::Schedule("a_discarded_state_does_not_return_from_an_old_disk"),
        DivergenceIgnoresSnapshots => By::Schedule("a_rebuild_ends_a_divergence"),
        RebuildNeedsNoEvidence => By::Schedule("a_failure_is_stored_and_a_repeated_one_replaces_only_a_corrupt_state"),
        EmptyStartDropsTheReport | AuthorIsGuessed => By::LatentFaults,
        SnapshotsOutliveTheirDoubt | RecoveryClearsTheDoubt | DoubtReplacesASoundState => {
            By::Scenario(operator::sound_node_behind_a_fault)
        }
        EmptyStateReplaysADivergence => By::Scenario(operator::restart_after_a_resolved_divergence),
        AcceptanceOverrulesALaterReport => By::Scenario(operator::report_after_an_unread_acceptance),
        ReportedStateIsPublished => By::Schedule("a_reported_state_is_not_published_whenever_the_report_arrives"),
        NotesStayInMemory => By::Schedule("a_divergence_outlives_restores_restarts_and_wiped_disks"),
        DivergedStateIsRepaired => By::Schedule("a_diverged_replica_never_rebuilds_itself"),
        HungStandbyIsAwaited => By::Schedule("a_bound_waits_only_briefly_for_a_hung_or_frozen_standby"),
        LaggingStandbyIsChosen => By::Schedule("a_transfer_prefers_the_standby_that_keeps_up"),
        VersionIgnoresStops => By::Schedule("the_version_waits_for_a_stopped_replica"),
        RiseNeedsNoSnapshot => By::Schedule("both_snapshots_follow_a_rise_whenever_the_leader_dies"),
        FirstTickWaits => By::Schedule("a_lease_expires_though_no_term_lasts_long"),
        OutageCounts => By::Schedule("an_outage_does_not_expire_a_lease"),
        UnfinishedRunKept | SnapshotInMidRun | AnyFragmentIsTheNext => By::RunsOf("large"),
        CommitInMidRun => By::Schedule("a_restart_replays_an_unfinished_run"),
        RunSurvivesRestore => By::Schedule("a_restore_replaces_an_unfinished_run"),
        ManifestBeforePacks | FailedPutIsStored | ObjectNamesReused | CollectsThePrevious => By::RunsOf("store"),
        CollectsOpenUploads | CollectsLaterUploads | AnyExtentIsContinued => By::RunsOf("store-late"),
        CollectsHigherTerms => By::Masked(
            "A leader checks the ballot between its listing and its deletions, so the listing has no later term.",
            &[CollectionUnconfirmed, ForeignObjectsIgnored],
            "a_deposed_leaders_late_request_is_harmless",
        ),
        CollectsUploadsInDoubt => By::Schedule("a_manifest_of_unknown_outcome_keeps_its_objects"),
        CollectionUnconfirmed => By::Schedule("nothing_is_deleted_after_a_rollback"),
        ForeignObjectsIgnored | ClaimsOncePerTerm => By::Schedule("a_clone_deletes_no_object_of_the_original"),
        RestoreIdOmitsTheIndex => By::Schedule("only_one_of_two_restores_to_different_indexes_succeeds"),
        PinsIgnored => By::Schedule("a_pin_keeps_the_objects_of_a_slow_restore"),
        OutageIsDamage => By::Schedule("a_rebirth_waits_for_the_store"),
        NoOlderSnapshot | MissingLogPackSkipped => By::Schedule("a_damaged_object_is_avoided_or_named"),
        AnyHistoryIsContinued => By::Schedule("log_packs_are_not_applied_to_another_history"),
        StoreHidesRollback => By::Schedule("a_rollback_is_detected_after_the_wal_has_moved_to_the_store"),
        WaitingIsProgress => By::Schedule("a_candidate_that_waits_for_the_store_makes_way"),
        ReportsOnlyOfLinkedPeers => By::Schedule("a_report_needs_no_link"),
        ReportedChunkIsReused => By::Schedule("the_leader_replaces_corrupt_znodes"),
        OldReportStops => By::Schedule("an_old_report_stops_nobody"),
        OutageReplacesObjects => By::Schedule("an_outage_replaces_no_object"),
        AnyFollowerHasTheStore | SmallProbeProvesRoom => By::Schedule("a_general_outage_moves_no_leadership"),
        FirstStoreAnswerSuffices => By::Schedule("the_end_of_an_outage_moves_no_leadership"),
        LiveOutlivesOtherSessions => By::Schedule("a_live_znode_that_an_abandoned_session_takes_is_created_again"),
        PredecessorNotAsked => By::Schedule("a_process_that_answers_through_zookeeper_keeps_its_id"),
        HostLocksIgnored => By::Schedule("a_restart_on_the_same_host_waits_for_no_session"),
        OddGroupIsSpread => By::Schedule("an_odd_group_stays_where_it_is"),
        SpreadCountsHeartbeats => By::Schedule("slow_seals_cause_no_further_round"),
        LoadCountsAsDistance => By::Schedule("load_on_the_leader_moves_no_leadership"),
        RejoinKeepsItsTags => By::Schedule("a_rejoined_replica_is_not_answered_for_its_predecessor"),
        ShutdownAbandonsForwardedWrites => By::Schedule("a_shutdown_completes_forwarded_writes"),
        ReadyByRole => By::Schedule("a_healthy_node_serves_whatever_is_wrong_with_the_link"),
        ReadyOnlyInEveryGroup => By::Schedule("some_node_is_ready_while_every_group_commits"),
        ClientsNeverReturn | AnyLackingGroupFailsTheCheck => {
            By::Schedule("some_node_keeps_its_clients_whatever_befalls_the_replicas")
        }
        AnySnapshotIsFresh => By::Schedule("an_old_answer_completes_no_rebuild"),
        RebuildKeepsTheState => By::Schedule("a_rebuild_ends_a_divergence"),
        RebuildSurvivesItsSeal => By::Schedule("a_rebuild_makes_way_whenever_the_leader_dies"),
        RestoringHolderIsAwaited | RestartForgetsTheCatchUp => By::SlowCopies,
        FirstRefusalIsDeath => By::Schedule("a_node_that_restarts_behind_a_rejecting_firewall_deposes_no_leader"),
        LinkSetupIsNotAwaited => By::Schedule("a_link_that_is_being_set_up_deposes_no_distant_leader"),
        RollbackIsKeptSecret => By::Schedule("a_node_that_knows_of_a_rollback_stops_a_leader_that_does_not"),
        OneServerProvesARollback => By::Schedule("a_server_that_lacks_the_last_segment_retires_no_group"),
        RetiredGroupIsServed => By::Schedule("no_node_serves_a_group_between_its_retirement_and_its_reinstatement"),
        DeletionIsDamage => By::Schedule("a_starting_node_stops_when_the_name_is_reused"),
        ReturnedLeaderIsMissing => By::Schedule("an_election_of_zookeeper_deposes_no_working_leader"),
        InstallingIsNoProgress => By::Schedule("only_a_sound_node_replaces_a_candidate_whose_state_machine_is_slow"),
        ReportedStateOvertakes => By::Schedule("a_reported_state_waits_for_a_restoring_candidate"),
        CoveredStateNeedsNoProof => By::Schedule("an_interrupted_catch_up_is_not_continued_in_another_history"),
        PostponedSnapshotIsNoFault => By::Schedule("a_leader_whose_copy_has_hung_yields_every_time"),
        LateCopyIsAppliedAgain | LateCopyIsCommittedBack => By::Engines,
        FlushIsNotAwaited => By::Schedule("a_restart_needs_no_store_although_the_state_machine_has_no_log"),
        RestoreOutlivesItsLog | InstalledStateIsReplaced => {
            By::Schedule("a_follower_catches_up_however_long_its_installation_takes")
        }
        StalledRestoreKeepsItsPin => By::Schedule("a_restore_that_does_not_advance_holds_no_log"),
        HeldLogOutranksWrites | HeldLogIsDeletedButNamed => By::Schedule("writes_outrank_the_held_log"),
        OutageIsAFullStore => By::Schedule("neither_a_brief_refusal_nor_an_outage_costs_stored_data"),
        AnyRefusalDropsTheFallback => {
            By::Schedule("a_store_that_refuses_uploads_for_another_reason_keeps_the_fallback")
        }
        FallbackOutranksWrites => By::Schedule("the_fallback_goes_only_when_writes_would_stop"),
        LogTakesTheLastRoom => By::Schedule("the_log_leaves_the_last_room_to_a_slower_snapshot"),
        OldManifestIsBelieved => By::Schedule("a_follower_does_not_report_an_object_that_has_become_obsolete"),
        BacklogMustFitTheStore | StandbyOnlyWrites => By::Misconfigurations,
        BacklogOutOfOrder => By::RunsOf("caps"),
        RefusalSpansAGap => By::Schedule("at_a_cap_each_write_waits_for_its_own_timeout"),
        _ => By::Runs,
    }
}

type FailingRun = (Trial, String);

fn mix_named(name: &str) -> &'static Mix {
    mix::named(name).unwrap_or_else(|| panic!("no such mix: {name}"))
}

/// The first run that fails because of these bugs, and its failure.
fn find_failing_run(bugs: &[Bug], kind: Option<&'static str>, most: u64) -> Option<FailingRun> {
    (0..most).find_map(|seed| {
        let trial = of_seed(seed);
        let trial = Trial { mix: kind.map_or(trial.mix, mix_named), ..trial };
        let run_result = with(bugs, || trial.run(false)).ok()?;
        // A run that also fails without the bug proves nothing.
        run_result.failure.filter(|_| trial.run(false).failure.is_none()).map(|what| (trial, what))
    })
}

/// The first golden script that differs. `only` restricts the search to one.
fn differing_script(bugs: &[Bug], only: Option<&str>) -> Option<String> {
    let scripts = golden::scripts().into_iter().map(|path| (golden::name(&path), path));
    let mut selected = scripts.filter(|(name, _)| only.is_none_or(|only| only == name));
    let found = selected.find(|(name, path)| {
        let text = golden::read(path);
        !matches!(with(bugs, || golden::check(name, &text)), Ok(Ok(())))
    });
    found.map(|(name, _)| format!("script {name}"))
}

/// The first schedule that fails, and how. `only` restricts the search to one.
fn failing_schedule(bugs: &[Bug], only: Option<&str>) -> Option<String> {
    let only = std::env::var("BEQUEST_SCHEDULE").ok().or(only.map(str::to_owned));
    let mut selected = schedules::ALL.iter().filter(|(name, _)| only.as_ref().is_none_or(|only| only == name));
    selected.find_map(|(name, play)| with(bugs, play).err().map(|failure| format!("schedule {name}: {failure}")))
}

/// Runs `act` with these bugs injected. A panic is returned as its message.
fn with<T>(bugs: &[Bug], act: impl FnOnce() -> T) -> Result<T, String> {
    choose(bugs);
    let result = quietly(|| catch_unwind(AssertUnwindSafe(act)));
    choose(&[]);
    result.map_err(|payload| panic_message(&*payload))
}

/// The mix in which to search for a bug, and the number of runs.
fn searched(bug: Bug) -> (Option<&'static str>, u64) {
    match by(bug) {
        By::Runs => (None, RUNS_MAX),
        By::RunsOf(kind) => (Some(kind), RUNS_MAX),
        By::LatentFaults
        | By::Misconfigurations
        | By::SlowCopies
        | By::Engines
        | By::Script(_)
        | By::Schedule(_)
        | By::Scenario(_)
        | By::Model
        | By::Masked(..)
        | By::Mask => (None, 0),
    }
}

/// The first random run that fails, and how.
fn failing_run(bug: Bug) -> Option<String> {
    let (kind, most) = searched(bug);
    let (trial, failure) = find_failing_run(&[bug], kind, setting("BEQUEST_SEEDS").unwrap_or(most))?;
    Some(format!("seed {} ({}): {failure}", trial.seed, trial.mix.name))
}

/// The first of these runs that fails because of the bug, and how.
fn failing_trial(bug: Bug, trial_of: fn(u64) -> Trial) -> Option<String> {
    (0..RUNS_MAX).map(trial_of).find_map(|trial| {
        let failure = with(&[bug], || trial.run(false)).ok()?.failure?;
        trial.run(false).failure.is_none().then(|| format!("seed {} ({}): {failure}", trial.seed, trial.mix.name))
    })
}

/// The first seed whose play fails because of the bug, and how.
fn failing_seed(bug: Bug, play: fn(u64)) -> Option<String> {
    (0..RUNS_MAX).find_map(|seed| {
        let failure = with(&[bug], || play(seed)).err()?;
        with(&[], || play(seed)).is_ok().then(|| format!("seed {seed}: {failure}"))
    })
}

/// Runs `check` for each selected bug in parallel, and fails with the problems that it returns.
fn check_each_bug(check: impl Fn(Bug) -> Option<String> + Sync) {
    let only = std::env::var("BEQUEST_BUG").ok();
    let wanted = |bug: &&Bug| only.as_ref().is_none_or(|only| *only == format!("{bug:?}"));
    let bugs: Vec<Bug> = Bug::ALL.iter().filter(wanted).copied().collect();
    assert!(!bugs.is_empty(), "no such bug: {only:?}");
    let next = AtomicUsize::new(0);
    let work = || {
        let share = std::iter::from_fn(|| bugs.get(next.fetch_add(1, Ordering::Relaxed)));
        share.filter_map(|bug| Some((*bug, check(*bug)?))).collect::<Vec<_>>()
    };
    let problems = std::thread::scope(|scope| {
        [(); THREADS].map(|()| scope.spawn(work)).map(|thread| thread.join().expect("checks do not panic")).concat()
    });
    assert!(problems.is_empty(), "{problems:#?}");
}

/// Without a bug, the same schedules, scripts and seeds are tests of their own in this binary.
#[test]
fn every_planted_bug_is_found() {
    check_each_bug(|bug| {
        let found = match by(bug) {
            By::Runs | By::RunsOf(..) => failing_run(bug),
            By::LatentFaults => failing_seed(bug, operator::play_latent_faults),
            By::Misconfigurations => failing_seed(bug, misconfigured::play),
            By::SlowCopies => failing_trial(bug, random::with_slow_copies),
            By::Engines => failing_trial(bug, random::with_an_engine),
            By::Schedule(name) => failing_schedule(&[bug], Some(name)),
            By::Scenario(play) => with(&[bug], play).err(),
            By::Script(name) => differing_script(&[bug], Some(name)),
            By::Masked(_, masks, name) => failing_schedule(&[&[bug], masks].concat(), Some(name)),
            By::Model | By::Mask => return None,
        };
        let Some(found) = found else { return Some(format!("not found by {:?}", by(bug))) };
        println!("{bug:?} ({}): {:.200}", bug.words(), found.lines().next().unwrap_or_default());
        None
    });
}

#[test]
#[ignore = "nightly: runs every schedule for each masked bug"]
fn masked_bugs_stay_masked() {
    let failure = |bug| failing_run(bug).or_else(|| failing_schedule(&[bug], None));
    check_each_bug(|bug| match by(bug) {
        By::Masked(reason, ..) => {
            let found = failure(bug).or_else(|| differing_script(&[bug], None))?;
            Some(format!("{found}; expected to be masked: {reason}"))
        }
        // It may change a script's effects without breaking a rule.
        By::Mask => failure(bug),
        _ => None,
    });
}
