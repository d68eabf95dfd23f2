#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    bequest::fuzzing::client_frames(data);
});
