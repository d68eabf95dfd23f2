//! Fixed schedules, in which a single rule keeps an invariant from breaking.
//!
//! Some rules matter only after so many coincidences that random runs do not notice their absence. Each such rule has a
//! schedule here: an order of events that breaks an invariant without the rule, and is harmless with it. `planted.rs`
//! plays these schedules with the injected bugs.

mod anchors;
mod append_failures;
mod backup;
mod balancer;
mod busy;
mod cap;
mod clones;
mod copies;
mod divergence;
mod elections;
mod engines;
mod forwarding;
mod full_store;
mod incarnations;
mod large;
mod lifecycle;
mod load;
mod lost_end;
mod membership;
mod outdated;
mod passes;
mod paths;
mod placement;
mod priorities;
mod readiness;
mod reads;
mod repair;
mod retirement;
mod seals;
mod service;
mod sessions;
mod spread;
mod standby;
mod store;
mod store_failover;
mod time;

use bequest::unstable::replica::status::StatusUpdate;
use bequest::unstable::replica::status::{ReplicaRole, Status};

use crate::environment::process::Process;
use crate::environment::process::Replica;
use crate::environment::rng::RngStreams;
use crate::environment::world::{Pid, Place, SimEvent, World};
use crate::faults::mix::{Micros, Mix, SECOND};
use crate::setting;

macro_rules! schedules {
    ($($file:ident::$name:ident,)*) => {
        /// All schedules, by name.
        #[cfg(planted)]
        pub const ALL: &[(&str, fn())] = &[$((stringify!($name), $file::$name),)*];

        mod tests {
            $(
                #[test]
                fn $name() {
                    super::$file::$name();
                }
            )*
        }
    };
}

schedules! {
    seals::a_seal_that_lands_late_is_given_back,
    passes::a_pass_is_opened_on_its_own_session,
    passes::a_pass_ends_with_its_session,
    passes::a_gap_is_not_corruption_once_the_ballot_has_moved,
    incarnations::a_heartbeat_to_an_earlier_incarnation_commits_nothing,
    incarnations::a_heartbeat_due_as_a_new_incarnation_links_commits_nothing,
    incarnations::a_term_without_a_ballot_is_ignored,
    incarnations::a_leader_repeats_only_what_may_be_lost,
    clones::a_process_that_answers_through_zookeeper_keeps_its_id,
    clones::a_restart_on_the_same_host_waits_for_no_session,
    clones::a_replacement_on_another_host_starts_once_the_session_has_ended,
    clones::a_clone_deletes_no_object_of_the_original,
    clones::claims_do_not_pile_up,
    reads::a_read_sees_what_was_replayed,
    reads::a_read_is_not_confirmed_by_an_earlier_request,
    reads::a_deposed_leader_answers_nothing_as_done,
    backup::only_one_of_two_restores_to_different_indexes_succeeds,
    paths::no_path_is_reused_however_groups_come_and_go,
    paths::a_rebirth_refuses_a_server_that_has_lost_the_last_wal,
    lost_end::no_node_serves_without_the_last_segments_until_they_are_put_back,
    lost_end::the_leader_replaces_its_lost_last_segments,
    lost_end::a_foreign_znode_that_came_and_went_stops_no_failover,
    lost_end::a_leader_does_not_take_a_rollback_for_deleted_segments,
    retirement::no_node_serves_a_group_between_its_retirement_and_its_reinstatement,
    retirement::a_node_that_knows_of_a_rollback_stops_a_leader_that_does_not,
    retirement::a_leader_that_finds_a_rollback_lets_no_peer_take_over,
    retirement::a_server_that_lacks_the_last_segment_retires_no_group,
    retirement::a_reinstated_group_is_retired_by_any_evidence_of_a_rollback,
    retirement::a_rollback_is_recorded_despite_a_fault_at_any_step,
    paths::a_group_serves_again_once_its_anchor_is_replaced,
    anchors::a_delayed_vacate_does_not_change_a_recreated_group,
    anchors::a_delayed_seal_does_not_change_a_recreated_group,
    anchors::a_delayed_append_does_not_change_a_recreated_group,
    anchors::a_recreated_group_does_not_confirm_a_read,
    anchors::a_delayed_installation_does_not_put_the_old_anchor_into_a_recreated_group,
    anchors::the_anchor_is_installed_despite_a_fault_at_any_step,
    anchors::a_quota_that_blocks_the_anchor_is_reported,
    append_failures::unanswered_appends_back_off_and_report_the_cause,
    append_failures::a_leader_that_cannot_append_is_replaced_and_becomes_a_healthy_follower,
    append_failures::refused_appends_and_seals_back_off_and_report_the_cause,
    append_failures::a_single_lost_connection_causes_no_back_off,
    append_failures::a_disconnected_leader_steps_down_within_the_granted_session_timeout,
    forwarding::an_attempt_of_an_earlier_term_is_dropped,
    forwarding::a_duplicate_of_a_refused_attempt_is_dropped,
    forwarding::forwarded_calls_succeed_whenever_the_leader_dies,
    forwarding::lost_attempts_and_read_requests_are_repeated,
    forwarding::an_attempt_that_a_restore_skips_is_unknown,
    forwarding::a_write_is_not_acknowledged_from_the_wal_tail,
    forwarding::a_follower_read_does_not_share_an_earlier_request,
    forwarding::a_follower_read_waits_for_its_index,
    forwarding::an_unreachable_leader_is_named_to_the_caller,
    forwarding::a_shutdown_completes_forwarded_writes,
    forwarding::a_shutdown_waits_only_for_a_leader_that_can_answer,
    lifecycle::a_leaving_replica_completes_its_writes_and_hands_over,
    lifecycle::a_rejoined_replica_is_not_answered_for_its_predecessor,
    lifecycle::a_rejoined_replica_vacates_its_predecessors_ballot,
    divergence::only_the_side_that_led_serves,
    divergence::a_candidate_learns_of_a_divergence_before_it_answers,
    divergence::a_candidate_that_finds_a_divergence_leaves_it_to_the_old_leader,
    divergence::nobody_serves_once_the_state_that_led_is_lost,
    divergence::an_acceptance_moves_the_leadership_and_rebuilds_the_others,
    divergence::a_state_that_is_being_replaced_is_not_accepted,
    divergence::a_leader_that_restores_its_own_snapshot_does_not_serve_again,
    divergence::a_choice_does_not_outlive_the_chosen_state,
    divergence::vanished_notes_are_stored_again,
    divergence::a_chosen_follower_does_not_answer_beside_a_leader_of_another_side,
    divergence::a_divergence_without_a_side_is_left_to_the_leader,
    divergence::a_rebuild_ends_a_divergence,
    divergence::a_rebuilt_replica_repeats_the_calls_that_the_leader_has_ignored,
    divergence::a_discarded_state_does_not_return_from_an_old_disk,
    lifecycle::an_old_answer_completes_no_rebuild,
    lifecycle::a_rebuild_makes_way_whenever_the_leader_dies,
    lifecycle::a_rebuild_gives_up_without_a_peer_or_a_store,
    lifecycle::a_leader_tells_a_peer_that_catches_up_from_a_missing_one,
    elections::a_transfer_reaches_the_chosen_node_without_failing_a_call,
    elections::a_group_without_candidates_waits_for_one,
    elections::fast_timers_tolerate_a_short_pause_a_reconnect_and_a_cut_link,
    elections::an_outage_with_a_silent_link_replaces_only_a_dead_leader,
    elections::a_node_that_returns_alone_waits_for_one_probe_only,
    elections::a_link_that_is_being_set_up_deposes_no_distant_leader,
    elections::a_starting_node_replaces_a_silent_or_frozen_leader_in_bounded_time,
    elections::a_node_that_restarts_behind_a_rejecting_firewall_deposes_no_leader,
    elections::a_leader_that_is_lost_with_zookeepers_is_replaced_without_a_probe,
    elections::a_leader_that_never_dates_its_connections_is_probed_after_an_election,
    elections::an_election_of_zookeeper_deposes_no_working_leader,
    elections::a_needless_fast_failover_slows_both_nodes_down,
    elections::fast_timers_apply_during_a_small_snapshot,
    placement::leadership_follows_zookeepers_leader_without_failing_a_call,
    placement::a_small_or_brief_gain_moves_no_leadership,
    placement::noise_moves_no_leadership,
    placement::load_on_the_leader_moves_no_leadership,
    placement::alternating_latencies_move_leadership_ever_more_rarely,
    placement::placement_needs_the_option_on_both_nodes,
    placement::a_requested_transfer_is_undone_only_after_minutes,
    placement::a_restarted_node_gets_the_leadership_back,
    placement::the_nearest_candidate_ends_up_leading,
    placement::a_node_whose_disk_hung_does_not_ask_for_the_leadership,
    placement::a_node_without_the_store_does_not_ask_for_the_leadership,
    placement::many_groups_move_with_one_measurement,
    priorities::the_preferred_member_gets_the_leadership_back_without_failing_a_call,
    priorities::no_failover_waits_for_the_preferred_member,
    priorities::a_member_that_keeps_failing_gets_the_leadership_ever_more_rarely,
    priorities::a_copy_never_leads_until_it_is_promoted,
    priorities::a_demoted_member_does_not_win_with_a_delayed_seal,
    priorities::a_priority_outranks_the_nodes_policies,
    priorities::a_shutdown_transfers_to_the_highest_priority,
    priorities::a_new_priority_takes_effect_at_once_after_a_requested_transfer,
    spread::leaders_spread_again_after_a_rolling_restart_and_a_rebirth,
    spread::an_odd_group_stays_where_it_is,
    spread::slow_seals_cause_no_further_round,
    spread::several_leaders_do_not_overload_one_new_node,
    spread::no_group_moves_between_nodes_with_different_policies,
    spread::no_group_is_spread_to_a_standby_that_is_not_ready,
    spread::spreading_skips_diverged_and_withdrawn_replicas,
    spread::another_group_makes_up_for_a_requested_transfer,
    spread::leaders_spread_whichever_node_dies_during_a_round,
    sessions::appends_of_an_abandoned_session_take_effect_once,
    sessions::a_live_znode_that_an_abandoned_session_takes_is_created_again,
    membership::all_members_are_replaced_without_failing_a_call,
    membership::dead_members_are_replaced_without_losing_a_write,
    membership::a_removed_node_does_not_win_with_a_delayed_seal,
    membership::a_delayed_vacate_does_not_change_a_group_that_reuses_the_name,
    membership::a_starting_node_stops_when_the_name_is_reused,
    outdated::an_outdated_peer_gets_no_link_whoever_leads,
    outdated::an_outdated_peer_hides_no_other_missing_link,
    outdated::a_peer_without_the_feature_bits_is_not_heard,
    membership::any_change_migrates_a_group_and_fences_its_leader,
    service::the_version_waits_for_every_member,
    service::the_report_of_a_dead_process_raises_no_version,
    service::a_stop_is_reported_although_messages_are_lost,
    service::a_slow_replica_finds_the_first_divergence,
    service::a_divergence_outlives_restores_restarts_and_wiped_disks,
    service::the_version_waits_for_a_stopped_replica,
    service::both_snapshots_follow_a_rise_whenever_the_leader_dies,
    balancer::a_reported_node_that_is_the_last_one_keeps_its_clients,
    balancer::a_stopped_group_moves_clients_only_to_a_peer_that_serves_it,
    balancer::a_node_is_starting_only_while_a_peer_serves_the_group_that_it_lacks,
    balancer::some_node_keeps_its_clients_whatever_befalls_the_replicas,
    readiness::a_healthy_node_serves_whatever_is_wrong_with_the_link,
    readiness::a_link_that_keeps_resetting_does_not_recover,
    readiness::a_healthy_node_serves_whichever_part_of_a_node_hangs,
    readiness::a_fault_that_all_nodes_share_leaves_the_leader_healthy,
    readiness::some_node_is_ready_while_every_group_commits,
    readiness::clients_move_to_a_node_that_serves_every_group,
    readiness::clients_leave_a_hung_follower_after_a_second,
    readiness::clients_leave_an_isolated_node,
    readiness::clients_stay_through_failovers_and_shared_faults,
    readiness::a_deposed_leader_is_unhealthy_before_it_reads_the_ballot,
    readiness::a_leader_answers_while_its_disk_hangs_and_may_crash_then,
    readiness::a_leader_passes_its_disk_only_as_far_as_a_follower_has_written,
    readiness::a_leader_that_is_far_ahead_of_its_disk_transfers_its_leadership,
    standby::a_standby_whose_machine_or_disk_hangs_is_reported,
    standby::a_replica_that_replays_is_not_ready,
    standby::a_transfer_prefers_the_standby_that_keeps_up,
    standby::a_lagging_standby_returns_the_leadership_after_a_restart,
    standby::a_bound_waits_only_briefly_for_a_hung_or_frozen_standby,
    standby::a_corrupt_state_is_rebuilt_whenever_its_node_restarts,
    standby::a_reported_state_is_not_published_whenever_the_report_arrives,
    standby::snapshots_and_restores_end_although_polls_overlap,
    standby::repeated_reports_cause_ever_fewer_rebuilds,
    standby::a_diverged_replica_never_rebuilds_itself,
    standby::a_failure_is_stored_and_a_repeated_one_replaces_only_a_corrupt_state,
    time::a_tick_shares_its_segment_and_an_idle_group_writes_nothing,
    time::a_lease_expires_though_no_term_lasts_long,
    time::an_outage_does_not_expire_a_lease,
    busy::small_writes_pass_and_leases_expire_while_large_writes_fill_the_wal,
    busy::small_writes_do_not_starve_the_largest_command,
    busy::a_burst_waits_for_the_takeover_bound,
    busy::a_write_that_outwaits_the_takeover_bound_names_the_standby,
    busy::a_backlog_delays_no_transfer_failover_or_liveness_probe,
    busy::a_follower_learns_of_a_cap_and_leases_expire_behind_its_backlog,
    cap::at_a_cap_each_write_waits_for_its_own_timeout,
    cap::a_cap_delays_no_failover,
    cap::group_time_keeps_running_at_a_cap,
    large::a_forwarded_command_takes_effect_once_whenever_the_leader_dies,
    large::a_restart_replays_an_unfinished_run,
    large::a_restore_replaces_an_unfinished_run,
    store::a_store_outage_is_reported_and_then_makes_writes_busy,
    store::a_caught_up_follower_takes_over_without_the_store,
    store::a_candidate_that_waits_for_the_store_makes_way,
    store::a_rebirth_waits_for_the_store,
    store::a_deposed_leaders_late_request_is_harmless,
    store::a_manifest_of_unknown_outcome_keeps_its_objects,
    store::nothing_is_deleted_after_a_rollback,
    store::log_packs_are_not_applied_to_another_history,
    store::a_rollback_is_detected_after_the_wal_has_moved_to_the_store,
    store::the_log_is_offloaded_while_a_snapshot_is_stuck,
    store::a_lagging_follower_reads_only_the_log,
    store::a_pin_keeps_the_objects_of_a_slow_restore,
    store::a_damaged_object_is_avoided_or_named,
    store::a_new_leader_replaces_missing_objects,
    repair::a_follower_waits_until_the_leader_has_replaced_any_object,
    repair::a_report_needs_no_link,
    repair::a_report_outlives_its_leader,
    repair::a_candidate_that_cannot_recover_makes_way,
    repair::a_follower_that_falls_back_reports_the_object,
    repair::a_waiting_node_pauses_between_long_attempts,
    repair::a_waiting_node_recovers_when_the_object_is_put_back,
    repair::an_old_report_stops_nobody,
    repair::the_leader_finds_any_damaged_object_by_itself,
    repair::an_outage_replaces_no_object,
    repair::an_idle_group_makes_few_requests,
    repair::the_leader_replaces_corrupt_znodes,
    copies::a_restoring_candidate_gives_way_to_a_node_with_the_state,
    copies::a_reported_state_waits_for_a_restoring_candidate,
    copies::only_a_sound_node_replaces_a_candidate_whose_state_machine_is_slow,
    copies::two_empty_nodes_do_not_depose_each_other,
    copies::an_interrupted_catch_up_continues_from_its_state,
    copies::an_interrupted_catch_up_is_not_continued_in_another_history,
    copies::a_state_ahead_of_its_commit_index_is_continued,
    copies::snapshots_that_failovers_cut_short_are_reported,
    copies::offloads_that_failovers_cut_short_are_reported,
    copies::a_full_catalog_recovers,
    copies::a_state_that_has_shrunk_gets_a_snapshot,
    copies::a_diverged_state_of_the_serving_side_overtakes,
    copies::a_sound_state_overtakes_although_its_replica_has_failed_before,
    engines::a_leader_whose_copy_has_hung_yields_every_time,
    engines::a_restart_needs_no_store_although_the_state_machine_has_no_log,
    engines::a_follower_catches_up_however_long_its_installation_takes,
    full_store::a_restore_that_does_not_advance_holds_no_log,
    full_store::a_quiet_group_deletes_the_log_of_a_restore_that_has_ended,
    full_store::writes_outrank_the_held_log,
    full_store::neither_a_brief_refusal_nor_an_outage_costs_stored_data,
    full_store::a_snapshot_replaces_a_backlog_that_does_not_fit,
    full_store::the_log_leaves_the_last_room_to_a_slower_snapshot,
    full_store::the_fallback_goes_only_when_writes_would_stop,
    full_store::a_store_that_refuses_uploads_for_another_reason_keeps_the_fallback,
    full_store::no_room_is_made_in_a_shared_store_until_it_is_reclaimed,
    full_store::room_is_made_whenever_the_leader_dies_or_loses_its_connection,
    full_store::a_replay_limit_holds_without_a_further_write,
    full_store::a_follower_reports_that_it_cannot_read_what_is_published,
    full_store::the_leader_replaces_an_object_that_only_the_follower_has_missed,
    full_store::a_follower_takes_over_a_replaced_store_before_writes_stop_for_good,
    full_store::a_follower_does_not_report_an_object_that_has_become_obsolete,
    store_failover::a_leader_that_alone_cannot_write_is_replaced,
    store_failover::a_general_outage_moves_no_leadership,
    store_failover::the_end_of_an_outage_moves_no_leadership,
    store_failover::transfers_that_do_not_help_become_rare,
    store_failover::a_node_reports_that_it_cannot_write,
    store_failover::a_refused_pack_is_rarely_repeated,
}

fn stage(mix: &'static Mix, play: impl FnOnce(&mut Stage)) {
    play(&mut Stage::new(mix));
}

/// A world without randomness or faults of its own, as for golden scripts. An unexpected stop fails the test.
struct Stage(World);

impl Drop for Stage {
    fn drop(&mut self) {
        self.0.trace.lines().for_each(|line| eprintln!("{line}"));
    }
}

impl Stage {
    fn new(mix: &'static Mix) -> Self {
        let mut world = World::empty(RngStreams::even(), mix, setting("BEQUEST_TRACE") == Some(1));
        world.is_manual = true;
        Self(world)
    }

    /// Executes commands in the syntax of golden scripts, separated by semicolons.
    fn play(&mut self, commands: &str) {
        for command in commands.split(';').map(str::trim) {
            let parsed = command.parse().unwrap_or_else(|error| panic!("{error}"));
            self.0.execute(&parsed).unwrap_or_else(|what| panic!("{command}: {what}"));
        }
    }

    fn pid(&self, node: u64) -> Pid {
        self.0.at(Self::place(node)).unwrap_or_else(|| panic!("n{node} does not run"))
    }

    fn place(node: u64) -> Place {
        Place { node, host: 0 }
    }

    fn process(&self, node: u64) -> &Process {
        &self.0.processes[&self.pid(node)]
    }

    fn role(&self, node: u64) -> ReplicaRole {
        self.process(node).replicas[0].role()
    }

    fn status(&self, node: u64) -> &Status {
        self.process(node).replicas[0].status().expect("it has reported a status")
    }

    fn update(&self, node: u64) -> &StatusUpdate {
        self.replica(node).update.as_ref().expect("it has reported a status")
    }

    fn replica(&self, node: u64) -> &Replica {
        &self.process(node).replicas[0]
    }

    fn term(&self) -> u64 {
        self.0.groups[0].mirror.ballot.0.term
    }

    /// The term and index of the last entry on a node's disk.
    fn on_disk(&self, node: u64) -> (u64, u64) {
        let log = self.0.disks[&Self::place(node)].group(0).log.expect("the group is born there");
        let last = log.entries.last();
        (last.term, last.index)
    }

    /// Dispatches one event at a time until `condition` holds.
    fn until(&mut self, what: &str, condition: impl Fn(&Self) -> bool) {
        const TIMEOUT: Micros = 60 * SECOND;
        let end = self.0.now + TIMEOUT;
        self.0.after(TIMEOUT, SimEvent::Moment);
        while !condition(self) {
            self.0.run(u64::MAX, end, |_| true);
            assert!(self.0.now < end, "still not: {what}; {}", self.0.describe());
        }
    }

    /// Ends all faults and holds. The group must then serve, and every replica must catch up (I8).
    fn must_recover(&mut self) {
        let held: Vec<_> = self.0.held.keys().copied().collect();
        for (pid, part) in held {
            self.0.release(pid, part, None);
        }
        self.0.release_store();
        self.0.ensemble.closed.clear();
        self.0.is_manual = false;
        self.0.heal();
        self.0.must_serve();
        self.0.must_converge();
    }
}
