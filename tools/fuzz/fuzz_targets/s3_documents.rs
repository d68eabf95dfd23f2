#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    bequest_recovery::store::fuzz_documents(data);
});
