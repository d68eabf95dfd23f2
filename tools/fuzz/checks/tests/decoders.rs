//! Replays each fuzz target's seeds and corpus, without a fuzzer.

use bequest_fuzz_checks::source::replay;
use bequest_fuzz_checks::*;

#[test]
fn records_and_segments_are_judged_without_a_panic() {
    replay("records", records::records, &records::record_seeds());
}

#[test]
fn addresses_and_names_are_judged_without_a_panic() {
    replay("addresses", records::addresses, &records::address_seeds());
}

#[test]
fn read_passes_end_without_a_panic_and_hand_over_no_gap() {
    replay("passes", reading::passes, &reading::pass_seeds());
}

#[test]
fn zookeeper_s_replies_to_the_doctor_are_judged_without_a_panic() {
    replay("facts", facts::facts, &facts::fact_seeds());
}

#[test]
fn compressed_data_expands_without_a_panic() {
    replay("compression", compression::compression, &compression::compression_seeds());
}

#[test]
fn backups_are_parsed_without_a_panic() {
    replay("backups", backups::backups, &backups::backup_seeds());
}

#[test]
fn store_urls_packs_and_catalogs_are_parsed_without_a_panic() {
    replay("stores", stores::stores, &stores::store_seeds());
}

#[test]
fn commands_are_judged_without_a_panic() {
    replay("commands", commands::commands, &commands::command_seeds());
}

#[test]
fn rows_of_client_sessions_are_judged_without_a_panic() {
    replay("rows", commands::rows, &commands::row_seeds());
}

#[test]
fn snapshots_are_judged_without_a_panic_and_leave_the_state_where_they_are_refused() {
    replay("snapshots", commands::snapshots, &commands::snapshot_seeds());
}

#[test]
fn commands_questions_and_chunks_of_values_are_judged_without_a_panic() {
    replay("values", kv::values, &kv::value_seeds());
}

#[test]
fn requests_over_http_are_judged_without_a_panic() {
    replay("requests", http::requests, &http::request_seeds());
}

#[test]
fn etcd_calls_are_judged_without_a_panic() {
    replay("etcd_calls", etcd_calls::etcd_calls, &etcd_calls::etcd_call_seeds());
}

#[test]
fn etcd_commands_and_snapshots_are_judged_without_a_panic() {
    replay("etcd_store", etcd_store::store, &etcd_store::store_seeds());
}

#[test]
fn saved_etcd_snapshots_are_judged_without_a_panic() {
    replay("etcd_saved", etcd_saved::saved, &etcd_saved::saved_seeds());
}

#[test]
fn a_changed_etcd_snapshot_with_a_valid_checksum_is_refused_or_gives_a_sound_store() {
    use rand::{RngExt, SeedableRng};

    let (mut rng, seeds) = (rand::rngs::StdRng::seed_from_u64(1), etcd_saved::saved_seeds());
    let mut outcomes = [0; 2];
    for seed in seeds.iter().cycle().take(120) {
        let mut input = seed.clone();
        for _ in 0..rng.random_range(1..12) {
            // A database has its structure at the start of each page.
            let (page, reach) = (rng.random_range(0..input.len()) & !4095, 1 << rng.random_range(4..13));
            input[(page + rng.random_range(0..reach)) % seed.len()] = rng.random();
        }
        outcomes[usize::from(etcd_saved::saved(&input))] += 1;
    }
    assert!(!outcomes.contains(&0), "{outcomes:?}");
}

#[test]
fn typed_commands_survive_a_snapshot() {
    replay("typed", typed::typed, &typed::typed_seeds());
}

#[test]
fn file_snapshots_are_restored_whole_or_leave_nothing() {
    replay("file_snapshots", file_snapshots::file_snapshots, &file_snapshots::file_snapshot_seeds());
}

#[test]
fn rewriting_a_multi_changes_only_create_opcodes() {
    replay("multis", multis::multis, &multis::multi_seeds());
}

#[test]
fn settings_are_parsed_without_a_panic() {
    replay("settings", settings::settings, &settings::setting_seeds());
}

#[test]
fn the_gateway_reads_any_response_without_a_panic() {
    use rand::{RngExt, SeedableRng};

    let (mut rng, seeds) = (rand::rngs::StdRng::seed_from_u64(1), statuses::status_seeds());
    replay("statuses", statuses::statuses, &seeds);
    let mut outcomes = [0; 2];
    for seed in seeds.iter().cycle().take(3000) {
        let mut input = seed.clone();
        for _ in 0..rng.random_range(1..4) {
            input[rng.random_range(0..seed.len())] = seed[rng.random_range(0..seed.len())];
        }
        outcomes[usize::from(statuses::statuses(&input))] += 1;
    }
    assert!(!outcomes.contains(&0), "{outcomes:?}");
}

#[test]
fn files_of_secrets_are_parsed_without_a_panic_and_never_quoted() {
    replay("secrets", secrets::secrets, &secrets::secret_seeds());
}

#[test]
fn only_a_higher_rocksdb_version_counts_as_newer() {
    replay("rocksdb_versions", rocksdb_versions::rocksdb_versions, &rocksdb_versions::rocksdb_version_seeds());
}
