#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    bequest_fuzz::etcd_saved::saved(data);
});
