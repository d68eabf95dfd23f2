#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    bequest_fuzz_checks::file_snapshots::file_snapshots(data);
});
