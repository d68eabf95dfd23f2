#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    bequest::unstable::fuzzing::frames(data);
});
