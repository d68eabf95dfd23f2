#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    bequest_fuzz::file_snapshots::file_snapshots(data);
});
